package verify

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Endpoint holds the address and TLS settings with which `lockstep verify` connects to the destination's proxy. If it has no address, the
// settings are taken from a listener in the configuration.
type Endpoint struct {
	Bootstrap  []string
	TLS        bool // also enabled if the listener from the configuration uses TLS
	CAFile     string
	CertFile   string
	KeyFile    string
	ServerName string // the name that the proxy's certificate must contain
}

// FromConfig returns the options for comparing the topics of a configured mirror. name may be "" if there is only one
// mirror. The destination's client uses the configured credentials, which the proxy passes on.
func FromConfig(on network.Net, c *config.Config, name string, w Endpoint) (Options, error) {
	m, err := mirrorOf(c, name)
	if err != nil {
		return Options{}, err
	}
	src, _, err := brokerlogin.Source(on, m.Source)
	if err != nil {
		return Options{}, err
	}
	if len(w.Bootstrap) == 0 {
		// Prefer a listener that is not a front, because a front leads to the source until the switch.
		ordinary := slices.IndexFunc(c.Listeners, func(l config.Listener) bool { return l.FrontMirror == "" })
		w.useListener(&c.Listeners[max(ordinary, 0)])
	}
	sec, err := brokerlogin.NewSecurity("destination "+strings.Join(w.Bootstrap, ","), config.TLS{
		Enabled:    w.TLS || w.CAFile != "" || w.CertFile != "",
		CAFile:     w.CAFile,
		CertFile:   w.CertFile,
		KeyFile:    w.KeyFile,
		ServerName: w.ServerName,
	}, c.Destination.SASL)
	if err != nil {
		return Options{}, fmt.Errorf("destination: %w", err)
	}
	f, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	if err != nil {
		return Options{}, err
	}
	return Options{
		Source: src, Destination: brokerlogin.Options(on, w.Bootstrap, sec),
		Match: func(topic string, internal bool) bool {
			ok, _ := f.Select(topic, internal)
			return ok
		},
	}, nil
}

// useListener sets w to the address and TLS settings with which a client on this machine reaches the listener l.
func (w *Endpoint) useListener(l *config.Listener) {
	host, port, err := net.SplitHostPort(l.Address)
	if err != nil { // the configuration has been validated
		host = l.Address
	}
	ip := net.ParseIP(host)
	switch {
	case l.SNI != (config.SNI{}):
		host = l.SNI.BootstrapHost
	case l.TLS.Enabled, host == "", ip != nil && ip.IsUnspecified():
		host = l.AdvertisedHost
	}
	w.Bootstrap = []string{net.JoinHostPort(host, port)}
	if l.TLS.Enabled {
		w.TLS = true
		if w.CAFile == "" {
			w.CAFile = l.TLS.CertFile // trust exactly the listener's own certificate
		}
	}
}

func mirrorOf(c *config.Config, name string) (*config.Mirror, error) {
	var names []string
	for i := range c.Mirrors {
		names = append(names, c.Mirrors[i].Name)
	}
	switch m := c.MirrorNamed(name); {
	case m != nil:
		return m, nil
	case name == "" && len(names) == 1:
		return &c.Mirrors[0], nil
	case len(names) == 0:
		return nil, fmt.Errorf("the configuration has no mirror")
	case name == "":
		return nil, fmt.Errorf("the configuration has several mirrors: name one of %s with --mirror", strings.Join(names, ", "))
	}
	return nil, fmt.Errorf("the configuration has no mirror %q, only %s", name, strings.Join(names, ", "))
}
