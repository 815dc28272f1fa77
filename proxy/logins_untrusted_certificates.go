package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// certificates holds what a session's TLS handshakes have rested on, so that the session ends when that is gone. A
// renewal ends none, and neither does a certificate's expiry, as at a broker.
type certificates struct {
	chain       []*x509.Certificate // as the client has shown it; nil unless it was verified
	authorities *x509.CertPool      // against which it was last verified
	shown       string              // the subjects that the broker may have seen
	gone        error               // not nil: the session is ending for this reason
}

// certificatesOf notes a client's handshake.
func certificatesOf(tc *tls.Conn, settings *tls.Config) certificates {
	state := tc.ConnectionState()
	// With GetConfigForClient, the settings don't tell which authorities count.
	if len(state.VerifiedChains) == 0 || settings.GetConfigForClient != nil {
		return certificates{}
	}
	return certificates{chain: state.PeerCertificates, authorities: settings.ClientCAs}
}

// subjectsShown returns the subjects of the listener's broker_certificate, which the proxy shows to a cluster's brokers. It returns ""
// if the session doesn't use that certificate, and so need not end when the subject changes.
func (s *session) subjectsShown(to *cluster) string {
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

// followCertificates is a part of look.
func (s *session) followCertificates() {
	if s.certs.gone != nil { // Its open requests have had their time.
		s.close(ReasonCertificateRemoved, s.certs.gone)
		return
	}
	if s.certs.shown != "" && s.upstream != nil && s.certs.shown != s.subjectsShown(s.route.cluster) {
		s.endFor(fmt.Errorf("the brokers know this connection as %q, which is no longer the subject of broker_certificate", s.certs.shown))
		return
	}
	s.verifyAgain()
}

// verifyAgain holds the client's certificate against the listener's authorities, if those have changed.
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
	s.p.wg.Go(func() { // Signatures take too long for a loop.
		// The first is for a certificate that has expired since, and the second for an authority that is renewed.
		if trusted(chain, now, started) || trusted(chain, now, time.Now()) {
			return
		}
		err := fmt.Errorf("client_ca_file no longer has the authority of the client %.200q", chain[0].Subject.String())
		s.post(func() { s.endFor(err) })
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

// endFor lets the open requests finish, because the client may come back with another certificate.
func (s *session) endFor(gone error) {
	s.certs.gone = gone
	s.drain()
}

// drainReason says why a session closes that has drained.
func (s *session) drainReason() (CloseReason, error) {
	if s.certs.gone != nil {
		return ReasonCertificateRemoved, s.certs.gone
	}
	return ReasonDraining, nil
}
