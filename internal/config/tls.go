package config

import (
	"crypto/tls"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// Client loads the TLS settings for Lockstep's own connections, or returns nil if TLS is off. The argument names the
// cluster in errors and logs.
func (t TLS) Client(what string) (*tlsconf.Client, error) { return t.client(what, nil) }

// ForClients is Client for the connections of a listener's clients. They show its broker_certificate, if it has one, and
// never the subject of Lockstep's own settings.
func (t TLS) ForClients(what string, c BrokerCertificate, own *tlsconf.Client) (*tlsconf.Client, error) {
	return t.WithCertificate(c).client(what, own)
}

func (t TLS) client(what string, own *tlsconf.Client) (*tlsconf.Client, error) {
	if !t.Enabled {
		return nil, nil
	}
	suites, err := suites(t.CipherSuites)
	if err != nil {
		return nil, err
	}
	return tlsconf.NewClient(what, tlsconf.ClientOptions{
		Common: tlsconf.Common{
			CAFile: t.CAFile, CertFile: t.CertFile, KeyFile: t.KeyFile, PasswordFile: t.PasswordFile,
			MinVersion: t.MinVersion.number(), CipherSuites: suites,
		},
		ServerName: t.ServerName, SkipHostNameCheck: t.SkipHostNameCheck, InsecureSkipVerify: t.InsecureSkipVerify, Own: own,
	})
}

// Server loads the TLS settings of a listener, nil when TLS is off.
func (t ListenerTLS) Server(what string) (*tlsconf.Server, error) { return t.ServerWith(what, nil) }

// ServerWith is Server for a listener that may have a client_identity.
func (t ListenerTLS) ServerWith(what string, issuer *tlsconf.Issuer) (*tlsconf.Server, error) {
	if !t.Enabled {
		return nil, nil
	}
	suites, err := suites(t.CipherSuites)
	if err != nil {
		return nil, err
	}
	return tlsconf.NewServer(what, tlsconf.ServerOptions{
		Common: tlsconf.Common{
			CAFile: t.ClientCAFile, CertFile: t.CertFile, KeyFile: t.KeyFile, PasswordFile: t.PasswordFile,
			MinVersion: t.MinVersion.number(), CipherSuites: suites,
		},
		ClientAuth: map[ClientAuth]tlsconf.ClientAuth{
			ClientAuthOptional: tlsconf.OptionalClientCert, ClientAuthRequired: tlsconf.RequireClientCert,
		}[t.ClientAuth],
		Issuer: issuer,
	})
}

// WithCertificate returns t with another certificate, or with none if c is zero.
func (t TLS) WithCertificate(c BrokerCertificate) TLS {
	t.CertFile = c.CertFile
	t.KeyFile = c.KeyFile
	return t
}

func (v TLSVersion) number() uint16 {
	if v == TLS13 {
		return tls.VersionTLS13
	}
	return tls.VersionTLS12
}

func suites(names []string) (ids []uint16, err error) {
	for _, n := range names {
		id, err := tlsconf.CipherSuite(n)
		if err != nil {
			return nil, fmt.Errorf("cipher_suites: %w", err)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// checkVersions checks the minimum version and the cipher suites, for both listeners and outgoing connections.
func checkVersions(key string, v TLSVersion, names []string, bad report) {
	for i, n := range names {
		if _, err := tlsconf.CipherSuite(n); err != nil {
			bad(fmt.Sprintf("%s.cipher_suites[%d]", key, i), "%v", err)
		}
	}
	if v == TLS13 && len(names) > 0 {
		bad(key+".cipher_suites", "are of TLS 1.2, which min_version excludes: remove one of the two")
	}
}
