package tlsconf

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"path"
	"slices"
	"strings"
)

// verifyBroker returns the check of a broker's certificate that replaces Go's own, which knows no common names and
// can't leave the name out. Go tells the name that was asked for, unless host is an address.
func verifyBroker(roots *x509.CertPool, host string, anyHost bool) func(tls.ConnectionState) error {
	return func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return errors.New("tls: the other side has shown no certificate")
		}
		leaf := s.PeerCertificates[0]
		intermediates := x509.NewCertPool()
		for _, c := range s.PeerCertificates[1:] {
			intermediates.AddCert(c)
		}
		chains, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
		if err == nil && !anyHost {
			err = verifyHost(chains, cmp.Or(s.ServerName, host))
		}
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		return nil
	}
}

// verifyHost takes what Go takes, and what Java takes beyond that: the common name of a certificate without DNS names,
// and a wildcard in any part of a name. An address counts only as an alternative name.
func verifyHost(chains [][]*x509.Certificate, host string) error {
	leaf := chains[0][0]
	err := leaf.VerifyHostname(host)
	if err == nil || net.ParseIP(host) != nil {
		return err
	}
	names := leaf.DNSNames
	if len(names) == 0 {
		names = []string{leaf.Subject.CommonName}
	}
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if slices.ContainsFunc(names, func(name string) bool { return matches(name, host) }) {
		if !slices.ContainsFunc(chains, func(chain []*x509.Certificate) bool { return mayName(chain, host) }) {
			return x509.CertificateInvalidError{Cert: leaf, Reason: x509.CANotAuthorizedForThisName, Detail: host}
		}
		return nil
	}
	// Go's error would call a common name outdated, which is not the cause here.
	shown := *leaf
	shown.DNSNames = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "" })
	return x509.HostnameError{Certificate: &shown, Host: host}
}

// matches reports whether a name in a certificate stands for a host. A wildcard spans no dot, and is not in the last part.
func matches(name, host string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if name == "" || strings.ContainsAny(name, `/\[?`) || strings.LastIndex(name, "*") > strings.LastIndex(name, ".") {
		return false
	}
	ok, _ := path.Match(strings.ReplaceAll(name, ".", "/"), strings.ReplaceAll(host, ".", "/"))
	return ok
}

// mayName reports whether the name constraints of all authorities in a chain allow a host. Go applies them only to names that it
// would accept itself, so an authority could otherwise evade them with a common name.
func mayName(chain []*x509.Certificate, host string) bool {
	covers := func(domain string) bool {
		domain = strings.ToLower(domain)
		return domain == "" || host == domain || strings.HasSuffix(host, "."+strings.TrimPrefix(domain, "."))
	}
	return !slices.ContainsFunc(chain[1:], func(ca *x509.Certificate) bool {
		if slices.ContainsFunc(ca.ExcludedDNSDomains, covers) {
			// The authority excludes the host, so it forbids the name.
			return true
		}
		// An authority that lists permitted domains forbids all others.
		return len(ca.PermittedDNSDomains) > 0 && !slices.ContainsFunc(ca.PermittedDNSDomains, covers)
	})
}

// verifyClient adds to Go's check of a client's chain. Go ignores a key's usage, and a broker doesn't.
func verifyClient(issuer *Issuer) func(tls.ConnectionState) error {
	return func(s tls.ConnectionState) error {
		if len(s.VerifiedChains) == 0 {
			return nil
		}
		// Java asks nothing more of a certificate that is trusted itself.
		leaf := s.VerifiedChains[0][0]
		trusted := len(s.VerifiedChains[0]) == 1
		if !trusted && leaf.KeyUsage != 0 && leaf.KeyUsage&x509.KeyUsageDigitalSignature == 0 {
			return fmt.Errorf("the client %q is refused: its certificate lacks the key usage digitalSignature, which Kafka demands too",
				leaf.Subject.String())
		}
		if issuer == nil {
			return nil
		}
		return issuer.Admit(leaf)
	}
}

// chooseKey returns the choice among a keystore's keys: the one whose issuer the broker names. If that leaves several
// subjects, Java takes any of them. Lockstep refuses, because the subject is its user.
func chooseKey(file string, keys []tls.Certificate) func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		chosen := new(tls.Certificate) // none
		for i, key := range keys {
			switch {
			case request.SupportsCertificate(&key) != nil:
			case chosen.Leaf != nil && !sameSubject(*chosen, key):
				return nil, fmt.Errorf("the broker would take both %q and %q of %s: "+
					"copy Lockstep's key into a store of its own with keytool -importkeystore -srcalias",
					chosen.Leaf.Subject.String(), key.Leaf.Subject.String(), file)
			case chosen.Leaf == nil || key.Leaf.NotAfter.After(chosen.Leaf.NotAfter): // a renewed one
				chosen = &keys[i]
			}
		}
		return chosen, nil
	}
}
