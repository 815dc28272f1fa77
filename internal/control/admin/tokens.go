package admin

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
	"github.com/lockstep-kafka/lockstep/internal/control"
)

// token is a token's digest. No request carries the nil token.
type token []byte

func readToken(key, file string) (token, error) {
	if file == "" {
		return nil, nil
	}
	text, err := textfile.ReadLine(key, file)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256([]byte(text))
	return sum[:], nil
}

func (t token) carriedBy(r *http.Request) bool {
	given, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	sum := sha256.Sum256([]byte(given))
	return subtle.ConstantTimeCompare(sum[:], t) == 1
}

// tokenFiles decide who may look and who may act. Without them, everybody may do both. They are read for each request,
// as the command line reads them, so a replaced token has no moment in which the two disagree.
type tokenFiles struct{ act, look string }

// CheckTokens returns what is wrong with the files of admin.token_file and admin.read_token_file, or nil.
func CheckTokens(tokenFile, readTokenFile string) error {
	_, _, err := tokenFiles{tokenFile, readTokenFile}.read()
	return err
}

var errSameToken = errors.New("whoever has the token of admin.read_token_file could act too: put a different token into admin.token_file")

// read also returns the token that is usable when the other one is not.
func (f tokenFiles) read() (act, look token, _ error) {
	act, actErr := readToken("admin.token_file", f.act)
	look, lookErr := readToken("admin.read_token_file", f.look)
	if look != nil && (f.act == "" || bytes.Equal(act, look)) {
		return nil, look, errSameToken
	}
	return act, look, cmp.Or(actErr, lookErr)
}

// access is what one request may do.
type access struct {
	act, look bool
	unusable  bool // whether a token's file can't be used
}

func (f tokenFiles) accessOf(r *http.Request) access {
	if f == (tokenFiles{}) {
		return access{act: true, look: true}
	}
	act, look, err := f.read()
	acts := act.carriedBy(r)
	return access{act: acts, look: acts || look.carriedBy(r), unusable: err != nil}
}

func (f tokenFiles) guard(h http.Handler) http.Handler {
	sites := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		acts := r.Method != http.MethodGet && r.Method != http.MethodHead
		may := f.accessOf(r)
		switch {
		case !may.look && may.unusable:
			// Anybody may read this, so it has no detail.
			http.Error(w, "a bearer token is needed, and a token's file on this instance is unusable: the instance's log says why",
				http.StatusUnauthorized)
		case !may.look:
			http.Error(w, "a bearer token is needed (admin.token_file)", http.StatusUnauthorized)
		case acts && !may.act:
			forbid(w, "this token may only look", "use the token of admin.token_file")
		case sites.Check(r) != nil:
			forbid(w, "the request comes from another site's page", "use Lockstep's own page or the command line")
		case f.act == "" && acts && fromForeignPage(r):
			// No token is configured, so a page in the operator's browser could change things. A web site can point its own DNS name
			// at this address. Its page then passes the cross-origin check above, and may send any header.
			forbid(w, fmt.Sprintf("a page of host %q may not act while no token is configured", r.Host),
				"use the address of admin.address, or set admin.token_file")
		case f.act == "" && !acts && !privateName(r.Host):
			forbid(w, fmt.Sprintf("a request for host %q is not answered while no token is configured", r.Host),
				"use the address of admin.address, or set admin.token_file")
		default:
			h.ServeHTTP(w, r)
		}
	})
}

// fromForeignPage reports whether a browser has sent the request for a page, to a host that is neither localhost nor an IP address.
func fromForeignPage(r *http.Request) bool {
	return r.Header.Get("Origin") != "" && !localName(r.Host)
}

// privateName reports whether no site on the internet can have this host. Besides addresses, those are the names by which
// a sidecar or a tunnel passes requests on to the loopback address.
func privateName(host string) bool {
	name := strings.TrimSuffix(strings.ToLower((&url.URL{Host: host}).Hostname()), ".")
	dot := strings.LastIndexByte(name, '.')
	return dot < 0 || net.ParseIP(name) != nil || slices.Contains([]string{"localhost", "local", "internal", "svc"}, name[dot+1:])
}

func forbid(w http.ResponseWriter, text, remedy string) {
	writeJSON(w, http.StatusForbidden, &control.Error{Kind: control.Refused, Cause: text, Remedy: remedy})
}
