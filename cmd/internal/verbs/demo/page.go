package demo

import (
	"bytes"
	"embed"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

//go:embed assets
var assets embed.FS

// servePage serves Lockstep's own status page through a reverse proxy that adds the demo's progress at the top. So the status page itself
// needs no code for the demo.
func (d *demo) servePage(ln net.Listener) (stop func()) {
	transport := &http.Transport{DisableCompression: true}
	lockstep := &httputil.ReverseProxy{
		Transport: transport, ErrorLog: log.New(io.Discard, "", 0), ModifyResponse: injectDemoAssets,
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: address(d.o.Port + adminPort)})
			r.Out.Host = r.In.Host // Lockstep uses the Host header to refuse commands from other websites.
		},
	}
	respond := func(w http.ResponseWriter, code int, v any) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(v) // fails only if the browser's connection fails
	}
	mux := http.NewServeMux()
	mux.Handle("GET /demo/assets/", http.StripPrefix("/demo", http.FileServerFS(assets)))
	mux.HandleFunc("GET /demo/scene", func(w http.ResponseWriter, _ *http.Request) { respond(w, http.StatusOK, d.snapshot()) })
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && d.snapshot().FinalResult == "" {
			respond(w, http.StatusConflict, control.Error{
				Kind:   control.Refused,
				Cause:  "the demo is giving the commands now",
				Remedy: "wait until its story has ended",
			})
			return
		}
		lockstep.ServeHTTP(w, r)
	})
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = server.Serve(ln)
	}()
	return func() {
		_ = server.Close()
		<-ended
		transport.CloseIdleConnections()
	}
}

func injectDemoAssets(r *http.Response) error {
	if r.Request.URL.Path != "/" || r.Request.Method != http.MethodGet || r.StatusCode != http.StatusOK {
		return nil
	}
	defer func(body io.Closer) { _ = body.Close() }(r.Body)
	page, err := io.ReadAll(r.Body)
	page = bytes.Replace(page, []byte("</head>"),
		[]byte(`<link rel="stylesheet" href="demo/assets/story.css"><script type="module" src="demo/assets/story.js"></script></head>`), 1)
	r.Body = io.NopCloser(bytes.NewReader(page))
	r.Header.Set("Content-Length", fmt.Sprint(len(page)))
	return err
}
