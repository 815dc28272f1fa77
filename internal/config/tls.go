package config

import (
	"crypto/tls"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// Client loads the TLS settings for Lockstep's own connections, or returns nil if TLS is off. The argument is the cluster's name, which
// appears in errors and logs.
func (t TLS) Client(what string) (*tlsconf.Client, error) { return t.client(what, nil) }

// ForClients loads the TLS settings for the connections that Lockstep opens to brokers on behalf of a listener's clients. These connections
// present the listener's broker_certificate, if there is one.
//
// The argument own has the certificate with which Lockstep itself logs in. A broker_certificate with the same subject is rejected, because
// it would give the clients Lockstep's rights.
func (t TLS) ForClients(what string, c BrokerCertificate, own *tlsconf.Client) (*tlsconf.Client, error) {
	return t.WithCertificate(c).client(what, own)
}

func (t TLS) client(what string, own *tlsconf.Client) (*tlsconf.Client, error) {
	if !t.Enabled {
		return nil, nil
	}
	suites, err := cipherSuiteIDs(t.CipherSuites)
	if err != nil {
		return nil, err
	}
	return tlsconf.NewClient(what, tlsconf.ClientOptions{
		CommonOptions: tlsconf.CommonOptions{
			CAFile: t.CAFile, CertFile: t.CertFile, KeyFile: t.KeyFile, PasswordFile: t.PasswordFile,
			MinVersion: t.MinVersion.number(), CipherSuites: suites,
		},
		ServerName: t.ServerName, SkipHostNameCheck: t.SkipHostNameCheck, InsecureSkipVerify: t.InsecureSkipVerify, Own: own,
	})
}

// Server loads the TLS settings of a listener, or returns nil if TLS is off.
func (t ListenerTLS) Server(what string) (*tlsconf.Server, error) { return t.ServerWith(what, nil) }

// ServerWith is like Server, but also takes the issuer of the listener's client_identity, which may be nil.
func (t ListenerTLS) ServerWith(what string, issuer *tlsconf.Issuer) (*tlsconf.Server, error) {
	if !t.Enabled {
		return nil, nil
	}
	suites, err := cipherSuiteIDs(t.CipherSuites)
	if err != nil {
		return nil, err
	}
	return tlsconf.NewServer(what, tlsconf.ServerOptions{
		CommonOptions: tlsconf.CommonOptions{
			CAFile: t.ClientCAFile, CertFile: t.CertFile, KeyFile: t.KeyFile, PasswordFile: t.PasswordFile,
			MinVersion: t.MinVersion.number(), CipherSuites: suites,
		},
		ClientAuth: map[ClientAuth]tlsconf.ClientAuth{
			ClientAuthOptional: tlsconf.OptionalClientCert, ClientAuthRequired: tlsconf.RequireClientCert,
		}[t.ClientAuth],
		Issuer: issuer,
	})
}

// WithCertificate returns a copy of t that uses the certificate c. If c is zero, the copy has no certificate.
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

func cipherSuiteIDs(names []string) (ids []uint16, err error) {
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
func checkVersions(key string, v TLSVersion, names []string, bad reportFunc) {
	for i, n := range names {
		if _, err := tlsconf.CipherSuite(n); err != nil {
			bad(fmt.Sprintf("%s.cipher_suites[%d]", key, i), "%v", err)
		}
	}
	if v == TLS13 && len(names) > 0 {
		bad(key+".cipher_suites", "are of TLS 1.2, which min_version excludes: remove one of the two")
	}
}
