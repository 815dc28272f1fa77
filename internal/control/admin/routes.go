package admin

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"github.com/klauspost/compress/gzhttp"
)

// Routes maps patterns of [http.ServeMux], such as "GET /v1/mirrors", to their handlers. A GET accepts either token,
// so it must change nothing. Every other method needs the token that may act.
type Routes = map[string]http.HandlerFunc

// Mount adds routes behind the tokens.
func (s *Server) Mount(routes Routes) {
	for pattern, h := range routes {
		s.mux.Handle(pattern, s.tokens.guard(h))
	}
}

// Query makes the handler of a GET that answers with JSON. The kind of a *control.Error chooses the HTTP status.
func Query[Res any](f func(context.Context, url.Values) (Res, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		res, err := f(r.Context(), r.URL.Query())
		answer(w, res, err)
	}
}

// Polled makes the handler of a GET whose answer is large and asked for often. It compresses, and doesn't indent.
func Polled[Res any](f func() Res) http.HandlerFunc {
	return gzhttp.GzipHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		_ = json.NewEncoder(w).Encode(f())
	}))
}

// Action makes the handler of a POST. It decodes the JSON body strictly, and answers as [Query] does.
func Action[Req, Res any](f func(context.Context, Req) (Res, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var req Req
		if err := read(w, r, &req); err != nil {
			answer(w, nil, err)
			return
		}
		res, err := f(r.Context(), req)
		answer(w, res, err)
	}
}

// Refuse answers with an error, as [Query] does.
func Refuse(w http.ResponseWriter, err error) { answer(w, nil, err) }
