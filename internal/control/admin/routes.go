package admin

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"github.com/klauspost/compress/gzhttp"
)

// Routes is a set of the admin API's endpoints. It maps patterns of [http.ServeMux], such as "GET /v1/mirrors", to their handlers. A GET
// also accepts the read-only token, so it must change nothing. Every other method needs the token with full access.
type Routes = map[string]http.HandlerFunc

// Mount adds routes that require a token, if one is configured.
func (s *Server) Mount(routes Routes) {
	for pattern, h := range routes {
		s.mux.Handle(pattern, s.tokens.guard(h))
	}
}

// Query returns a handler for a GET that responds with f's result as JSON. If f returns a *control.Error, the error's kind determines the
// HTTP status.
func Query[Res any](f func(context.Context, url.Values) (Res, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		res, err := f(r.Context(), r.URL.Query())
		respond(w, res, err)
	}
}

// Polled returns a handler for a GET whose JSON response is large and is requested often. The response is compressed, and is not indented.
func Polled[Res any](f func() Res) http.HandlerFunc {
	return gzhttp.GzipHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		_ = json.NewEncoder(w).Encode(f())
	}))
}

// Action returns a handler for a POST. The handler decodes the JSON body strictly, calls f, and responds as [Query] does.
func Action[Req, Res any](f func(context.Context, Req) (Res, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var req Req
		if err := readJSON(w, r, &req); err != nil {
			respond(w, nil, err)
			return
		}
		res, err := f(r.Context(), req)
		respond(w, res, err)
	}
}

// RespondError responds with an error, in the same format as [Query].
func RespondError(w http.ResponseWriter, err error) { respond(w, nil, err) }
