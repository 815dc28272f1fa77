// Package page holds the status page. Its files contain no data about the clusters, so they are served without a token. The page's script
// gets all data from the admin API, with the token that the operator enters.
package page

import (
	"cmp"
	"embed"
	"net/http"
)

//go:embed assets
var assets embed.FS

// policy lets the page load only its own files, keeps it out of other sites' frames, and makes the browser refuse any
// string that a script tries to turn into markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Mount registers the page's routes by calling handle.
func Mount(handle func(pattern string, h http.Handler)) {
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-cache")
		http.ServeFileFS(w, r, assets, "assets/"+cmp.Or(r.PathValue("file"), "index.html"))
	})
	handle("GET /{$}", serve)
	handle("GET /assets/{file}", serve)
}
