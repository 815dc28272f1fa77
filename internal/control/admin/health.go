package admin

import (
	"errors"
	"fmt"
	"net/http"
)

// ErrShuttingDown is the reason why an instance is not ready while it shuts down.
var ErrShuttingDown = errors.New("shutting down")

// probes returns the routes /livez and /readyz, which need no token.
func probes(ready func() error) *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		switch err := ready(); {
		case err == nil:
			_, _ = fmt.Fprintln(w, "ok")
		case errors.Is(err, ErrShuttingDown) && r.URL.Query().Get("ending") == "404":
			// On the status 404, HAProxy sends no new clients to this instance, but lets the open connections finish normally.
			http.Error(w, err.Error(), http.StatusNotFound)
		default:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return mux
}
