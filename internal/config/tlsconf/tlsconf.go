// Package tlsconf makes TLS settings from files, and makes them anew when the
// files change: a Client for connections that Lockstep opens, a Server for those
// that it accepts. files.go follows the files.
package tlsconf

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/store"
)

// Common are the settings of both sides. Empty names: no such file.
type Common struct {
	CAFile       string // who signs the other side's certificates
	CertFile     string // own certificate, with its chain
	KeyFile      string
	PasswordFile string   // one on each line, for the files above that are stores or encrypted
	MinVersion   uint16   // 0: TLS 1.2
	CipherSuites []uint16 // of TLS 1.2; empty: Go's choice
}

// ClientOptions are settings of connections that Lockstep opens.
type ClientOptions struct {
	Common
	ServerName         string // name to ask for and to verify; "": the host dialled
	SkipHostNameCheck  bool   // the chain is still verified
	InsecureSkipVerify bool
	// Own is Lockstep's own TLS at the cluster, if these settings are for clients. Its subject is refused.
	Own *Client
}

// ClientAuth is what a server wants of clients' certificates.
type ClientAuth uint8

// What a server wants.
const (
	NoClientCert       ClientAuth = iota // doesn't ask for one
	OptionalClientCert                   // asks; one that is given must be valid
	RequireClientCert                    // refuses clients without one
)

// ServerOptions are settings of connections that Lockstep accepts. CAFile signs
// clients' certificates.
type ServerOptions struct {
	Common
	ClientAuth ClientAuth
	// Issuer, if it is set, decides which verified clients get in. A refusal in the handshake tells a client that its
	// certificate is to blame.
	Issuer *Issuer
}

// base has what both sides share.
func (c Common) base() *tls.Config {
	return &tls.Config{
		MinVersion:   cmp.Or(c.MinVersion, tls.VersionTLS12),
		CipherSuites: c.CipherSuites,
		// Small records at the start of a connection help browsers only.
		DynamicRecordSizingDisabled: true,
	}
}

// certificateFiles returns the files that certificates reads.
func (c Common) certificateFiles() []file {
	return []file{{"cert_file", c.CertFile}, {"key_file", c.KeyFile}, {"password_file", c.PasswordFile}}
}

func (c Common) certificates(content contents) ([]tls.Certificate, error) {
	if c.CertFile == "" {
		return nil, nil
	}
	passwords := store.Passwords(content[c.PasswordFile])
	chains, err := store.Chains(content[c.CertFile], passwords)
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", c.CertFile, err)
	}
	pairs, err := store.Pairs(chains, content[c.KeyFile], passwords)
	if err != nil {
		return nil, fmt.Errorf("load certificate %s with key %s: %w", c.CertFile, c.KeyFile, err)
	}
	return pairs, nil
}

func (c Common) authorities(content contents) (*x509.CertPool, error) {
	if c.CAFile == "" {
		return nil, nil
	}
	certs, err := store.Authorities(content[c.CAFile], store.Passwords(content[c.PasswordFile]))
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", c.CAFile, err)
	}
	pool := x509.NewCertPool()
	for _, cert := range certs {
		pool.AddCert(cert)
	}
	return pool, nil
}

// Client is TLS of connections that Lockstep opens to one cluster.
type Client struct {
	*files
	o ClientOptions
}

// ErrOwnCertificate refuses a certificate for clients' connections that would give them Lockstep's rights.
var ErrOwnCertificate = errors.New("broker_certificate has the subject of Lockstep's own certificate at that cluster: " +
	"its clients would have Lockstep's rights; give them one of another subject")

// NewClient loads the files.
func NewClient(what string, o ClientOptions) (*Client, error) {
	base := o.base()
	base.ServerName = o.ServerName
	certificate := &part{files: o.certificateFiles(), load: o.loadCertificate}
	authorities := &part{files: []file{{"ca_file", o.CAFile}}, passwords: o.PasswordFile, load: o.loadAuthorities}
	f, err := newFiles(what, base, certificate, authorities)
	if err != nil {
		return nil, fmt.Errorf("TLS of %s: %w", what, err)
	}
	return &Client{f, o}, nil
}

func (o ClientOptions) loadCertificate(content contents) (setting, error) {
	certs, err := o.certificates(content)
	if err != nil {
		return nil, err
	}
	if o.Own != nil && o.Own.hasSubjectOf(certs) {
		return nil, ErrOwnCertificate
	}
	return func(cfg *tls.Config) {
		cfg.Certificates = certs
		if len(certs) > 1 {
			cfg.GetClientCertificate = chooseKey(o.CertFile, certs)
		}
	}, nil
}

func (o ClientOptions) loadAuthorities(content contents) (setting, error) {
	pool, err := o.authorities(content)
	return func(cfg *tls.Config) { cfg.RootCAs = pool }, err
}

// Config returns a copy of the settings as they are now, for a connection to addr (host:port).
func (c *Client) Config(addr string) *tls.Config {
	cfg := For(c.current.Load(), addr).Clone()
	cfg.InsecureSkipVerify = true // verifyBroker takes the place of Go's check
	if !c.o.InsecureSkipVerify {
		cfg.VerifyConnection = verifyBroker(cfg.RootCAs, cfg.ServerName, c.o.SkipHostNameCheck)
	}
	return cfg
}

// For gives cfg the name of the host in addr, unless it has a name.
func For(cfg *tls.Config, addr string) *tls.Config {
	if cfg.ServerName != "" {
		return cfg
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	cfg = cfg.Clone()
	cfg.ServerName = host
	return cfg
}

// hasSubjectOf reports whether a broker may take c and one of some certificates for the same principal.
func (c *Client) hasSubjectOf(others []tls.Certificate) bool {
	return slices.ContainsFunc(c.current.Load().Certificates, func(a tls.Certificate) bool {
		return slices.ContainsFunc(others, func(b tls.Certificate) bool { return sameSubject(a, b) })
	})
}

func sameSubject(a, b tls.Certificate) bool { return bytes.Equal(a.Leaf.RawSubject, b.Leaf.RawSubject) }

// Subject names the certificates that may be presented, "" for none.
func (c *Client) Subject() string { return Subjects(c.current.Load()) }

// Subjects is [Client.Subject] for any settings.
func Subjects(cfg *tls.Config) string {
	var subjects []string
	for _, cert := range cfg.Certificates {
		if cert.Leaf != nil {
			subjects = append(subjects, cert.Leaf.Subject.String())
		}
	}
	slices.Sort(subjects)
	return strings.Join(slices.Compact(subjects), " or ")
}

func leaf(cfg *tls.Config) *x509.Certificate { return cfg.Certificates[0].Leaf }

// Server is TLS of connections that Lockstep accepts.
type Server struct{ *files }

// NewServer loads the files.
func NewServer(what string, o ServerOptions) (*Server, error) {
	base := o.base()
	base.VerifyConnection = verifyClient(o.Issuer)
	switch o.ClientAuth {
	case OptionalClientCert:
		base.ClientAuth = tls.VerifyClientCertIfGiven
	case RequireClientCert:
		base.ClientAuth = tls.RequireAndVerifyClientCert
	}
	certificate := &part{files: o.certificateFiles(), load: o.loadCertificate}
	authorities := &part{
		files:     []file{{"client_ca_file", o.CAFile}},
		passwords: o.PasswordFile,
		load:      o.loadAuthorities,
		emptied:   trustNobody,
	}
	f, err := newFiles(what, base, certificate, authorities)
	if err != nil {
		return nil, fmt.Errorf("TLS of %s: %w", what, err)
	}
	return &Server{f}, nil
}

func (o ServerOptions) loadCertificate(content contents) (setting, error) {
	if o.CertFile == "" {
		return nil, errors.New("a listener needs a certificate")
	}
	certs, err := o.certificates(content)
	return func(cfg *tls.Config) { cfg.Certificates = certs }, err
}

func (o ServerOptions) loadAuthorities(content contents) (setting, error) {
	if o.ClientAuth != NoClientCert && o.CAFile == "" {
		return nil, errors.New("clients' certificates can't be verified without a file of authorities")
	}
	pool, err := o.authorities(content)
	return func(cfg *tls.Config) { cfg.ClientCAs = pool }, err
}

// trustNobody sets an empty pool, because nil would stand for the system's authorities.
func trustNobody(cfg *tls.Config) { cfg.ClientCAs = x509.NewCertPool() }

// Config are the settings now. Not to be changed. Each has session tickets of
// its own: after a reload nobody gets in with a ticket of before.
func (s *Server) Config() *tls.Config { return s.current.Load() }

// CipherSuite finds a suite of TLS 1.2 by its standard name. Those that Go holds
// for insecure are refused.
func CipherSuite(name string) (uint16, error) {
	var all []string
	for _, s := range tls.CipherSuites() {
		if !slices.Contains(s.SupportedVersions, tls.VersionTLS12) {
			if s.Name == name {
				return 0, fmt.Errorf("%s is of TLS 1.3, whose suites are always on", name)
			}
			continue
		}
		if s.Name == name {
			return s.ID, nil
		}
		all = append(all, s.Name)
	}
	return 0, fmt.Errorf("%q is no secure cipher suite of TLS 1.2: use some of %s", name, strings.Join(all, ", "))
}
