package admin

import (
	"errors"
	"fmt"
	"net/http"
)

// ErrEnding is why an instance that shuts down is not ready.
var ErrEnding = errors.New("shutting down")

// probes returns the routes that need no token.
func probes(ready func() error) *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		switch err := ready(); {
		case err == nil:
			_, _ = fmt.Fprintln(w, "ok")
		case errors.Is(err, ErrEnding) && r.URL.Query().Get("ending") == "404":
			// At this code HAProxy sends no new clients, but leaves the open connections to end in order.
			http.Error(w, err.Error(), http.StatusNotFound)
		default:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return mux
}
