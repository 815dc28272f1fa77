package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// sessionCerts remembers the certificates and certificate authorities (CAs) of a connection's TLS handshakes with the client and the
// broker. The proxy uses it to end the connection in two cases. Either the CA of the client's certificate is no longer trusted. Or the
// certificate that the proxy presents to the brokers is replaced by one with a different subject. As at a broker, the renewal or expiry of
// a certificate ends no connection.
type sessionCerts struct {
	chain          []*x509.Certificate // the chain that the client has presented; nil unless it was verified
	authorities    *x509.CertPool      // the authorities against which chain was last verified
	brokerSubjects string              // the subjects of the certificates that the proxy may have presented to the broker
	untrusted      error               // if not nil, the reason for which the session is ending
}

// certificatesOf returns the certificate chain and the authorities of a client's TLS handshake.
func certificatesOf(tc *tls.Conn, settings *tls.Config) sessionCerts {
	state := tc.ConnectionState()
	// With GetConfigForClient, the settings don't show which authorities were used.
	if len(state.VerifiedChains) == 0 || settings.GetConfigForClient != nil {
		return sessionCerts{}
	}
	return sessionCerts{chain: state.PeerCertificates, authorities: settings.ClientCAs}
}

// presentedSubjects returns the subjects of the listener's broker_certificate, which the proxy presents to a cluster's brokers. The caller
// remembers the result, and ends the session if it changes. The result is "" if the session doesn't use that certificate.
func (s *session) presentedSubjects(to *cluster) string {
	if s.own != nil {
		// The client is Lockstep itself, which does not come through a configured listener.
		return ""
	}
	if s.cert != nil && s.listener.Identity != nil {
		// The client has a verified certificate, and the listener issues one with the same subject for the brokers.
		return ""
	}
	settings := to.tlsFor(s.listener)
	if settings == nil {
		return ""
	}
	return tlsconf.Subjects(settings(to.bootstrap[0]))
}

// recheckCertificates ends the session if the CA that signed the client's certificate is no longer trusted, or if the subject of
// broker_certificate has changed. The session's periodic check calls it.
func (s *session) recheckCertificates() {
	if s.certs.untrusted != nil {
		// The previous check has begun to drain the session, and the open requests have had enough time to finish.
		s.close(ReasonCertificateRemoved, s.certs.untrusted)
		return
	}
	if s.certs.brokerSubjects != "" && s.upstream != nil && s.certs.brokerSubjects != s.presentedSubjects(s.route.cluster) {
		s.drainUntrusted(fmt.Errorf("the brokers know this connection as %q, which is no longer the subject of broker_certificate",
			s.certs.brokerSubjects))
		return
	}
	s.verifyAgain()
}

// verifyAgain verifies the client's certificate against the listener's authorities, if those have changed.
func (s *session) verifyAgain() {
	if s.certs.chain == nil {
		return
	}
	was := s.certs.authorities
	now := s.listener.TLS().ClientCAs
	s.certs.authorities = now
	if now == was || now.Equal(was) {
		return
	}
	chain, started := s.certs.chain, s.started
	s.p.wg.Go(func() { // Verifying signatures takes too long for an event loop.
		// The chain may be valid at either of two times. The first time is the session's start, because the client's certificate may have
		// expired during the session. The second is the present, because the CA's certificate may have been renewed during the session.
		if trusted(chain, now, started) || trusted(chain, now, time.Now()) {
			return
		}
		err := fmt.Errorf("client_ca_file no longer has the authority of the client %.200q", chain[0].Subject.String())
		s.post(func() { s.drainUntrusted(err) })
	})
}

func trusted(chain []*x509.Certificate, authorities *x509.CertPool, at time.Time) bool {
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{
		Roots: authorities, Intermediates: intermediates, CurrentTime: at, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	return err == nil
}

// drainUntrusted ends the session because a certificate is no longer valid for it. The open requests still get their responses. The client
// may reconnect with another certificate and carry on, so it should learn their outcome.
func (s *session) drainUntrusted(gone error) {
	s.certs.untrusted = gone
	s.drain()
}

// drainReason returns the close reason for a session that has finished draining.
func (s *session) drainReason() (CloseReason, error) {
	if s.certs.untrusted != nil {
		return ReasonCertificateRemoved, s.certs.untrusted
	}
	return ReasonDraining, nil
}
