package app

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/connshare"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// newDialer returns a dialer for Lockstep's own connections to brokers. pool may be nil.
func (a *app) newDialer(c *config.Config, on network.Net, s brokerlogin.Security, pool *kconn.Pool) *kconn.Dialer {
	d := &kconn.Dialer{
		TLS:      s.TLSFor(),
		ClientID: clientid.Main,
		MaxFrame: int32(c.Limits.MaxFrameBytes),
		Pool:     pool,
		DialFunc: on.DialContext,
		// The proxy is created later, because it needs the clients that use this dialer.
		UnansweredClients: func() uint64 { return a.proxy.Unanswered() },
	}
	if s.SASL != nil {
		d.SASL = []sasl.Mechanism{s.SASL}
	}
	return d.Init()
}

// clientOptions returns the options for an instance's kgo clients of one cluster. All clients with these options share their connections.
func (a *app) clientOptions(c *config.Config, on network.Net, bootstrap []string, s brokerlogin.Security) []kgo.Opt {
	shared := connshare.NewPool(a.newDialer(c, on, s, nil), a.isSwitching)
	withoutLogin := brokerlogin.Options(on, bootstrap, brokerlogin.Security{})
	// The pool closes idle connections. A client that closed its idle handle would only have to ask for the broker's versions again.
	return slices.Clip(append(withoutLogin, kgo.Dialer(shared.Dial), kgo.ConnIdleTimeout(15*time.Minute)))
}

// isSwitching reports whether a switch is under way, so that clients may be waiting for Lockstep's requests.
func (a *app) isSwitching() bool {
	for _, h := range a.parts {
		for _, mirror := range h.view.SwitchedMirrors() {
			if h.view.ClientLocation(mirror).Moving {
				return true
			}
		}
	}
	return false
}
