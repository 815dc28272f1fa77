package check

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// expiryNotice is the remaining lifetime of a certificate authority below which the check warns.
const expiryNotice = 14 * 24 * time.Hour

// checkClientIdentities tests whether a cluster's brokers accept the certificates that the listeners issue for clients (client_identity). s
// is the source of m, or the destination if m is nil. Only the listeners that lead to s are tested.
func (k *checker) checkClientIdentities(ctx context.Context, s *checkedCluster, m *config.Mirror) {
	settings := k.c.Destination.TLS
	if m != nil {
		settings = m.Source.TLS
	}
	cluster := k.c.LoginClusters()[1]
	if k.intoFirstCluster {
		cluster = k.c.LoginClusters()[0]
	}
	for i := range k.c.Listeners {
		l := &k.c.Listeners[i]
		key := fmt.Sprintf("listeners[%d].client_identity", i)
		if m != nil && l.FrontMirror != m.Name {
			continue
		}
		switch issuer, err := l.Issuer(&tlsconf.OwnNames{}); {
		case err != nil:
			k.add(Fail, s.where, "identity", "%v", err)
		case issuer == nil:
		case l.Swaps(cluster):
			// The listener swaps logins for this cluster: Lockstep logs in on the client's behalf, which can work without a certificate.
			// checkLogins tests those logins, and presents a certificate if the brokers request one.
		case !settings.Enabled || l.At[cluster.Name].Plaintext:
			k.add(Warn, s.where, "identity", "%s has no effect at these brokers, because they are reached without TLS", key)
		default:
			level, text := tryIdentity(ctx, s, settings, l.At[cluster.Name].Port, issuer)
			k.add(level, s.where, "identity", "%s: %s", key, text)
		}
	}
}

// tryIdentity tests whether the brokers accept the certificates that a listener issues for its clients. It issues a certificate for a
// made-up client, and connects to each broker with it. If port is 0, tryIdentity connects to the brokers' ports that Lockstep itself uses.
func tryIdentity(ctx context.Context, s *checkedCluster, settings config.TLS, port int, issuer *tlsconf.Issuer) (Level, string) {
	files, err := settings.WithCertificate(config.BrokerCertificate{}).Client(s.where)
	if err != nil {
		return Fail, err.Error()
	}
	nobody, err := usercheck.PlaceholderCertificate()
	if err != nil {
		return Fail, err.Error()
	}
	cert, err := issuer.Issue(nobody)
	if err != nil {
		return Fail, err.Error()
	}
	for _, b := range s.meta.Brokers {
		asked := false
		dialer := &kconn.Dialer{ClientID: clientid.Main, DialFunc: network.Of(ctx).DialContext, TLS: func(addr string) *tls.Config {
			cfg := files.Config(addr).Clone()
			cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				asked = true
				return cert, nil
			}
			return cfg
		}}
		c, err := dialer.Init().Dial(ctx, net.JoinHostPort(b.Host, strconv.Itoa(cmp.Or(port, int(b.Port)))))
		switch {
		case err != nil && asked:
			return Fail, fmt.Sprintf("broker %d does not accept its certificates: "+
				"add ca_cert_file to the brokers' truststore, and compare the clocks (%v)", b.NodeID, err)
		case err != nil:
			return Fail, fmt.Sprintf("it could not be tried at broker %d: %v", b.NodeID, withRemedy(err))
		}
		_ = c.Close() // the connection has succeeded, so an error doesn't matter
		if !asked {
			return Warn, fmt.Sprintf("broker %d asks for no certificate, so clients without SASL are anonymous there: "+
				"set its ssl.client.auth to required", b.NodeID)
		}
	}
	if ends := issuer.Expires(); time.Until(ends) < expiryNotice {
		return Warn, fmt.Sprintf("the brokers accept its certificates, but its authority expires at %s: replace ca_cert_file",
			ends.Format(time.RFC3339))
	}
	return OK, "the brokers accept its certificates"
}
