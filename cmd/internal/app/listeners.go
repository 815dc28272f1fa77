package app

import (
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// watchTLS adds the TLS files for a cluster to the files that the app watches for changes.
func (a *app) watchTLS(s brokerlogin.Security) {
	if s.TLS != nil {
		a.tls = append(a.tls, s.TLS)
	}
}

func newProxy(c *config.Config, a *app) (*proxy.Proxy, error) {
	h := a.destination()
	// Clients' connections never carry Lockstep's own certificate. A broker that derives the principal from the certificate would give
	// every client Lockstep's rights.
	bare, err := brokerlogin.NewSecurity("destination, for clients",
		c.Destination.TLS.WithCertificate(config.BrokerCertificate{}), config.SASL{})
	if err != nil {
		return nil, err
	}
	a.watchTLS(bare)
	if err := a.reserveOwnNames(c); err != nil {
		return nil, err
	}
	a.tls = append(a.tls, &a.ownNames)
	var listeners []proxy.Listener
	for i := range c.Listeners {
		l, err := newListener(c, a, &c.Listeners[i], h.sec)
		if err != nil {
			return nil, fmt.Errorf("listener %s: %w", c.Listeners[i].Address, err)
		}
		listeners = append(listeners, l)
	}
	sources, err := a.frontSources(c)
	if err != nil {
		return nil, err
	}
	if c.TwoWay() {
		s := sources[c.Mirrors[0].Name]
		s.ClientOptions = a.parts[0].opts
		s.View = a.parts[0].view
		s.Writer = a.parts[0].urgentWriter
		sources[c.Mirrors[0].Name] = s
	}
	return proxy.New(proxy.Options{
		Listeners:             listeners,
		Net:                   a.process.net,
		Listen:                a.process.listen,
		Bootstrap:             c.Destination.Bootstrap,
		TLS:                   bare.TLSFor(),
		ClientOptions:         h.opts,
		Sources:               sources,
		View:                  h.view,
		Writer:                h.writer,
		FetchUpstreamMaxBytes: int32(c.Limits.FetchUpstreamMaxBytes),
		Limits:                proxyLimits(&c.Limits),
		Needs:                 &a.needs,
		Users:                 a.users,
		Logger:                a.log,
		Registerer:            a.reg,
		Names:                 c.ClusterNames(),
	})
}

// reserveOwnNames collects the names of Lockstep's own logins in c, so that no client is issued a certificate with one of these names.
func (a *app) reserveOwnNames(c *config.Config) error {
	if !slices.ContainsFunc(c.Listeners, func(l config.Listener) bool { return l.ClientIdentity.CACertFile != "" }) {
		return nil
	}
	return c.AddOwnNames(&a.ownNames)
}

func newListener(c *config.Config, a *app, l *config.Listener, own brokerlogin.Security) (proxy.Listener, error) {
	out := proxy.Listener{
		Address: l.Address, AdvertisedHost: l.AdvertisedHost, FirstPort: l.BrokerPorts.First, LastPort: l.BrokerPorts.Last,
		AdvertisedFirstPort: l.AdvertisedPorts.First, Cutover: l.FrontMirror, CloseAtSwitch: l.CloseAtSwitch,
		ProxyProtocol: map[config.ProxyProtocol]proxy.ProxyProtocol{
			config.ProxyAllowed: proxy.ProxyAllowed, config.ProxyRequired: proxy.ProxyRequired,
		}[l.ProxyProtocol],
	}
	for side, x := range c.LoginClusters() {
		out.At[side] = proxy.BrokerListener{Port: l.At[x.Name].Port, Plaintext: l.At[x.Name].Plaintext, Swap: l.Swaps(x)}
	}
	if l.SNI != (config.SNI{}) {
		out.SNI = &proxy.SNI{BootstrapHost: l.SNI.BootstrapHost, BrokerHost: l.SNI.BrokerHost, AdvertisedPort: l.SNI.AdvertisedPort}
	}
	issuer, err := l.Issuer(&a.ownNames)
	if err != nil {
		return out, err
	}
	if issuer != nil {
		out.Identity = issuer.Issue
		a.tls = append(a.tls, issuer)
		a.certificates = append(a.certificates, issuer)
	}
	server, err := l.TLS.ServerWith("listener "+l.Address, issuer)
	if err != nil {
		return out, err
	}
	if server != nil {
		out.TLS = server.Config
		out.Unverified = server.NoteUnverified
		a.tls = append(a.tls, server)
		a.certificates = append(a.certificates, server)
	}
	if l.BrokerCertificate == (config.BrokerCertificate{}) {
		return out, nil
	}
	var broker brokerlogin.Security
	broker.TLS, err = c.Destination.TLS.ForClients("destination, for clients of "+l.Address, l.BrokerCertificate, own.TLS)
	if err != nil {
		return out, err
	}
	if l.TLS.ClientAuth != config.ClientAuthRequired {
		// Warn that clients without a certificate of their own can act as the subject of broker_certificate. That certificate is loaded
		// here only if the destination uses TLS. Otherwise only a front's connections to the source use it, and the warning names the
		// config key instead of the subject.
		subject := "that of broker_certificate.cert_file"
		if broker.TLS != nil {
			subject = broker.TLS.Subject()
		}
		a.log.Warn("the brokers treat every client of this listener as the subject of broker_certificate, "+
			"unless it authenticates with SASL: set tls.client_auth to required, or restrict access to the listener",
			"listener", l.Address, "subject", subject)
	}
	out.BrokerTLS = broker.TLSFor()
	a.watchTLS(broker)
	if broker.TLS != nil {
		a.certificates = append(a.certificates, broker.TLS)
	}
	return out, nil
}
