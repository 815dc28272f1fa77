package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net"
	"net/http"
	"net/url"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

// maxBody bounds a request's body.
const maxBody = 1 << 20

// API returns the routes below /v1, except /v1/status. They report errors as JSON objects with the fields error,
// remedy, kind and partitions.
func API(s *control.Service) Routes {
	return Routes{
		"GET /v1/mirrors": func(w http.ResponseWriter, r *http.Request) {
			m, err := s.Mirrors(r.Context())
			respond(w, map[string]any{"mirrors": m}, err)
		},
		"GET /v1/partitions": func(w http.ResponseWriter, r *http.Request) {
			sel, err := parseSelection(r.URL.Query())
			if err != nil {
				respond(w, nil, err)
				return
			}
			p, err := s.Partitions(r.Context(), sel)
			respond(w, map[string]any{"partitions": p}, err)
		},
		"GET /v1/topics": func(w http.ResponseWriter, r *http.Request) {
			sel, err := parseSelection(r.URL.Query())
			if err != nil {
				respond(w, nil, err)
				return
			}
			t, omitted, err := s.Topics(sel)
			if err != nil {
				respond(w, nil, err)
				return
			}
			warnings, err := s.Warnings(sel)
			respond(w, map[string]any{"topics": t, "left_out": omitted, "warnings": warnings}, err)
		},
		"GET /v1/acls": func(w http.ResponseWriter, r *http.Request) {
			a, err := s.ACLs(r.Context(), r.URL.Query().Get("mirror"))
			respond(w, a, err)
		},
		"GET /v1/groups": func(w http.ResponseWriter, r *http.Request) {
			q := r.URL.Query()
			sel := control.GroupSelection{Groups: q["group"], GroupRegex: q.Get("group_regex")}
			q.Del("group")
			q.Del("group_regex")
			var err error
			sel.Selection, err = parseSelection(q)
			if err != nil {
				respond(w, nil, err)
				return
			}
			g, err := s.Groups(sel)
			respond(w, map[string]any{"groups": g}, err)
		},
		"GET /v1/instances": func(w http.ResponseWriter, _ *http.Request) {
			respond(w, map[string]any{"instances": s.Instances()}, nil)
		},
		"GET /v1/preview": Query(func(ctx context.Context, q url.Values) (*control.Preview, error) {
			verb := control.Verb(q.Get("verb"))
			q.Del("verb")
			sel, err := parseSelection(q)
			if err != nil {
				return nil, err
			}
			sel.All = len(sel.Topics) == 0 && sel.Regex == ""
			return s.Preview(ctx, control.Request{Verb: verb, Selection: sel})
		}),
		"POST /v1/instances/forget": Action(s.Forget),
		"POST /v1/commands":         Action(s.Command),
		"POST /v1/settings":         Action(s.Set),
		"POST /v1/groups/sync":      Action(s.SyncGroups),
	}
}

// parseSelection parses a selection of topics from a URL's query parameters.
func parseSelection(q url.Values) (control.Selection, error) {
	for k := range q {
		if k != "mirror" && k != "topic" && k != "regex" {
			return control.Selection{}, badRequest("unknown parameter "+k, "parameters are mirror, topic (repeated) and regex")
		}
	}
	return control.Selection{Mirror: q.Get("mirror"), Topics: q["topic"], Regex: q.Get("regex")}, nil
}

func badRequest(text, remedy string) error {
	return &control.Error{Kind: control.BadRequest, Cause: text, Remedy: remedy}
}

// readJSON decodes a request's JSON body strictly. It requires the JSON content type. For a request without a token, it also requires a
// Host that is an IP address or localhost. These checks keep a web page in an operator's browser from sending commands.
func readJSON(w http.ResponseWriter, r *http.Request, into any) error {
	if t, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || t != "application/json" {
		return badRequest("the request's content type is not application/json", "send Content-Type: application/json")
	}
	if r.Header.Get("Authorization") == "" && !isLocalhostOrIP(r.Host) {
		return badRequest(fmt.Sprintf("a command without token came for host %q", r.Host),
			"use the address of admin.address, or set admin.token_file")
	}
	d := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		var large *http.MaxBytesError
		if errors.As(err, &large) {
			return badRequest(fmt.Sprintf("the request's body is larger than %d bytes", maxBody), "select topics by a regular expression")
		}
		return badRequest(fmt.Sprintf("the request's body can't be read: %v", err),
			"send one JSON object with the documented fields (docs/reference/admin-api.md)")
	}
	if d.More() {
		return badRequest("something follows the request's JSON object", "send one JSON object")
	}
	return nil
}

func isLocalhostOrIP(host string) bool {
	name := hostname(host)
	return name == "localhost" || net.ParseIP(name) != nil
}

// hostname returns a Host header without its port, and without the brackets of an IPv6 address.
func hostname(host string) string {
	return (&url.URL{Host: host}).Hostname()
}

// statusOf returns the HTTP status for a kind of error.
func statusOf(kind string) int {
	switch kind {
	case control.BadRequest:
		return http.StatusBadRequest
	case control.NotFound:
		return http.StatusNotFound
	case control.Refused:
		return http.StatusConflict
	case control.Unavailable:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

func respond(w http.ResponseWriter, v any, err error) {
	code := http.StatusOK
	if err != nil {
		var e *control.Error
		if !errors.As(err, &e) {
			e = control.ErrorOf(control.Failed, err)
		}
		code = statusOf(e.Kind)
		v = e
	}
	writeJSON(w, code, v)
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(code)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v)
}
