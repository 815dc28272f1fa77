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
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
	"github.com/lockstep-kafka/lockstep/internal/control"
)

// tokenDigest is the SHA-256 digest of a bearer token of the admin API, against which requests are authenticated. A nil digest matches no
// request.
type tokenDigest []byte

func readToken(key, file string) (tokenDigest, error) {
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

func (t tokenDigest) carriedBy(r *http.Request) bool {
	given, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	sum := sha256.Sum256([]byte(given))
	return subtle.ConstantTimeCompare(sum[:], t) == 1
}

// tokenFiles holds the paths of the files with the admin API's two bearer tokens: one for full access, and one for read-only access. If
// neither file is configured, everybody has full access. The server reads the files for each request, as the command line does. So after a
// token is replaced, the server and the command line never use different tokens.
type tokenFiles struct{ writeFile, readFile string }

// CheckTokens returns what is wrong with the files of admin.token_file and admin.read_token_file, or nil.
func CheckTokens(tokenFile, readTokenFile string) error {
	_, _, err := tokenFiles{tokenFile, readTokenFile}.read()
	return err
}

var errSameToken = errors.New("whoever has the token of admin.read_token_file could act too: put a different token into admin.token_file")

// read returns the digests of both tokens. If one token is unusable, read returns an error, and still returns the other token.
func (f tokenFiles) read() (write, read tokenDigest, _ error) {
	write, writeErr := readToken("admin.token_file", f.writeFile)
	read, readErr := readToken("admin.read_token_file", f.readFile)
	if read != nil && (f.writeFile == "" || bytes.Equal(write, read)) {
		return nil, read, errSameToken
	}
	return write, read, cmp.Or(writeErr, readErr)
}

// access holds the rights that a request to the admin API has because of its bearer token: whether it may read, and whether it may make
// changes.
type access struct {
	write, read     bool
	tokenFileBroken bool // a token file is unusable
}

func (f tokenFiles) accessOf(r *http.Request) access {
	if f == (tokenFiles{}) {
		return access{write: true, read: true}
	}
	write, read, err := f.read()
	mayWrite := write.carriedBy(r)
	return access{write: mayWrite, read: mayWrite || read.carriedBy(r), tokenFileBroken: err != nil}
}

func (f tokenFiles) guard(h http.Handler) http.Handler {
	crossOrigin := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		writes := r.Method != http.MethodGet && r.Method != http.MethodHead
		may := f.accessOf(r)
		switch {
		case !may.read && may.tokenFileBroken:
			// Unauthenticated callers get this message, so it contains no details.
			http.Error(w, "a bearer token is needed, and a token's file on this instance is unusable: the instance's log says why",
				http.StatusUnauthorized)
		case !may.read:
			http.Error(w, "a bearer token is needed (admin.token_file)", http.StatusUnauthorized)
		case writes && !may.write:
			forbid(w, "this token may only look", "use the token of admin.token_file")
		case crossOrigin.Check(r) != nil:
			forbid(w, "the request comes from another site's page", "use Lockstep's own page or the command line")
		case f.writeFile == "" && writes && fromForeignPage(r):
			// No token is configured, so a page in the operator's browser could change things. A web site can point its own DNS name
			// at this address. Its page then passes the cross-origin check above, and may send any header.
			forbid(w, fmt.Sprintf("a page of host %q may not act while no token is configured", r.Host),
				"use the address of admin.address, or set admin.token_file")
		case f.writeFile == "" && !writes && !isPrivateHost(r.Host):
			forbid(w, fmt.Sprintf("a request for host %q is not answered while no token is configured", r.Host),
				"use the address of admin.address, or set admin.token_file")
		default:
			h.ServeHTTP(w, r)
		}
	})
}

// fromForeignPage reports whether the request comes from a web page in a browser, and is addressed to a host that is neither localhost nor
// an IP address.
func fromForeignPage(r *http.Request) bool {
	return r.Header.Get("Origin") != "" && !isLocalhostOrIP(r.Host)
}

// isPrivateHost reports whether host is certainly not the name of a public web site. That is true of IP addresses, and of local names such
// as those that a sidecar or a tunnel uses to reach the loopback address.
func isPrivateHost(host string) bool {
	name := strings.TrimSuffix(strings.ToLower(hostname(host)), ".")
	dot := strings.LastIndexByte(name, '.')
	return dot < 0 || net.ParseIP(name) != nil || slices.Contains([]string{"localhost", "local", "internal", "svc"}, name[dot+1:])
}

func forbid(w http.ResponseWriter, text, remedy string) {
	writeJSON(w, http.StatusForbidden, &control.Error{Kind: control.Refused, Cause: text, Remedy: remedy})
}
