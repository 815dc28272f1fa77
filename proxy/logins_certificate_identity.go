package proxy

import (
	"crypto/tls"
	"crypto/x509"
)

// verifiedCert returns the client's certificate, if the handshake has verified one and the listener will need it.
func (f *listener) verifiedCert(tc *tls.Conn) *x509.Certificate {
	if f.Identity == nil && f.front == nil && !f.swapsAnywhere() {
		return nil
	}
	if chains := tc.ConnectionState().VerifiedChains; len(chains) > 0 {
		return chains[0][0]
	}
	return nil
}

// brokerTLS returns the TLS settings for a client's connections to a cluster, or nil for plaintext. It may sign a certificate, so it must
// not run on an event loop.
func (f *listener) brokerTLS(to *cluster, client *x509.Certificate) (func(addr string) *tls.Config, error) {
	settings := to.tlsFor(f)
	if settings == nil || client == nil || f.Identity == nil {
		return settings, nil
	}
	cert, err := f.Identity(client)
	if err != nil {
		return nil, err
	}
	return func(addr string) *tls.Config {
		cfg := settings(addr).Clone()
		// GetClientCertificate is used because crypto/tls skips an entry of Certificates whose authority the broker doesn't list. The
		// client would then be anonymous. The session cache is off because a resumed TLS session would belong to another client.
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }
		cfg.ClientSessionCache = nil
		return cfg
	}, nil
}
