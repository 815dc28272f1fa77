package tlsconf

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	// issuedLife is how long an issued certificate is valid. Brokers look at that only in the handshake.
	issuedLife = time.Hour
	// clockSkew is how far a broker's clock may be behind.
	clockSkew = 5 * time.Minute
	// mostIssued bounds the certificates that are kept for the next connection of their subject.
	mostIssued = 4096
)

// These are the reasons for which a verified client gets no certificate.
var (
	ErrOwnName = errors.New("it has a name under which Lockstep itself logs in, and would get Lockstep's rights: " +
		"give the client another common name")
	ErrExcluded = errors.New("client_identity.exclude names it")
)

// IssuerOptions are the settings of an Issuer.
type IssuerOptions struct {
	CertFile, KeyFile, PasswordFile string // of an authority that the brokers trust
	Exclude                         []Name
	Own                             *Own
}

// Issuer makes the certificates that brokers see in place of the clients' own. It is a [Reloader].
type Issuer struct {
	*files
	o   IssuerOptions
	key *ecdsa.PrivateKey // of all issued certificates; it never leaves the process
	now func() time.Time

	cacheMu sync.Mutex
	cache   map[string]*issued // by the subject's bytes
}

// issued is a certificate that is signed once, by the first connection that needs it, and outside the cache's lock.
type issued struct {
	by    *tls.Config // the files as they were then
	renew time.Time
	get   func() (*tls.Certificate, error)
}

// NewIssuer loads the files.
func NewIssuer(what string, o IssuerOptions) (*Issuer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	names := []file{{"ca_cert_file", o.CertFile}, {"ca_key_file", o.KeyFile}, {"tls.password_file", o.PasswordFile}}
	f, err := newFiles(what, &tls.Config{}, &part{files: names, load: o.load})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	return &Issuer{files: f, o: o, key: key, now: time.Now, cache: map[string]*issued{}}, nil
}

func (o IssuerOptions) load(content contents) (setting, error) {
	certs, err := Common{CertFile: o.CertFile, KeyFile: o.KeyFile, PasswordFile: o.PasswordFile}.certificates(content)
	if err != nil {
		return nil, err
	}
	if len(certs) > 1 {
		return nil, fmt.Errorf("%s has %d keys, and must have one: "+
			"copy the authority's into a store of its own with keytool -importkeystore -srcalias", o.KeyFile, len(certs))
	}
	if len(certs) == 0 || !signs(certs[0].Leaf) {
		return nil, fmt.Errorf("%s is not the certificate of an authority: it needs CA:TRUE and the key usage keyCertSign", o.CertFile)
	}
	return func(cfg *tls.Config) { cfg.Certificates = certs }, nil
}

func signs(ca *x509.Certificate) bool {
	return ca.IsCA && (ca.KeyUsage == 0 || ca.KeyUsage&x509.KeyUsageCertSign != 0)
}

// Expires returns when the authority's certificate ends.
func (i *Issuer) Expires() time.Time { return leaf(i.current.Load()).NotAfter }

// Admit returns an error if a client may not have its subject shown to the brokers.
func (i *Issuer) Admit(client *x509.Certificate) error {
	subject, err := subjectOf(client)
	switch {
	case err != nil:
	case i.o.Own.has(subject):
		err = ErrOwnName
	case slices.ContainsFunc(i.o.Exclude, func(n Name) bool { return n.within(subject) }):
		err = ErrExcluded
	case i.now().After(client.NotAfter): // a connection that a switch carries over can be older than its certificate
		err = errors.New("its certificate has expired")
	default:
		return nil
	}
	return fmt.Errorf("the client %q is refused: %w", client.Subject.String(), err)
}

// Issue returns a certificate with exactly the subject of a client's, which the caller must have verified. Nothing
// else is copied. It may sign, so an event loop must not call it.
func (i *Issuer) Issue(client *x509.Certificate) (*tls.Certificate, error) {
	if err := i.Admit(client); err != nil {
		return nil, err
	}
	by := i.current.Load()
	now := i.now()
	subject := string(client.RawSubject)
	if ca := leaf(by); now.After(ca.NotAfter) {
		return nil, fmt.Errorf("the authority in %s expired at %s: replace it", i.o.CertFile, ca.NotAfter.Format(time.RFC3339))
	}
	i.cacheMu.Lock()
	e := i.cache[subject]
	if e == nil && len(i.cache) >= mostIssued {
		for other := range i.cache {
			delete(i.cache, other)
			break
		}
	}
	// Round drops the monotonic clock, because the certificate's times are those of the wall clock.
	if e == nil || e.by != by || now.After(e.renew) {
		e = &issued{by: by, renew: now.Round(0).Add(issuedLife / 2)}
		e.get = sync.OnceValues(func() (*tls.Certificate, error) { return i.sign(by.Certificates[0], subject, now) })
		i.cache[subject] = e
	}
	i.cacheMu.Unlock()
	return e.get()
}

func (i *Issuer) sign(ca tls.Certificate, subject string, now time.Time) (*tls.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		RawSubject: []byte(subject), NotBefore: now.Add(-clockSkew), NotAfter: now.Add(issuedLife),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, BasicConstraintsValid: true,
	}, ca.Leaf, &i.key.PublicKey, ca.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("sign with %s: %w", i.o.KeyFile, err)
	}
	return &tls.Certificate{Certificate: append([][]byte{der}, ca.Certificate...), PrivateKey: i.key}, nil
}
