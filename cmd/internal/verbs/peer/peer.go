// Package peer generates the configuration of a peer. A peer is a second Lockstep that acts as the proxy for a mirror's source. It mirrors
// in the opposite direction, so that clients can move back. Its configuration is derived from that of the first Lockstep, which has the
// front.
package peer

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/config"
)

// tokenFile is the path of the admin token in the generated configuration, if the existing configuration names no token file.
const tokenFile = "/etc/lockstep/token"

// File returns the text of the configuration file for a peer, a second Lockstep that runs the named mirror in the opposite direction. first
// is the existing Lockstep's configuration, and the peer listens at address. Comments in the text say what must change in the existing
// Lockstep's file, and which rights the peer's users need.
func File(first *config.Config, mirror, address string) (string, error) {
	names := first.ClusterNames()
	switch {
	case first.TwoWay():
		return "", fmt.Errorf("this file needs no peer, because every instance mirrors in both directions between %s and %s: "+
			"run the same file at both sites",
			names[0], names[1])
	case first.HasClusterNames():
		return "", fmt.Errorf("a file with clusters takes no peer: "+
			"to mirror back to %s, remove its key read_only as docs/how-to/read-only.md describes", names[0])
	}
	i := slices.IndexFunc(first.Mirrors, func(m config.Mirror) bool { return m.Name == mirror })
	if i < 0 {
		return "", fmt.Errorf("the file has no mirror %q", mirror)
	}
	m := first.Mirrors[i]
	if m.SourceAdmin.Address != "" {
		return "", fmt.Errorf("mirror %s has a peer already, so the file does not name the source's brokers: "+
			"remove source_admin, and put the brokers into source.bootstrap", mirror)
	}
	i = slices.IndexFunc(first.Listeners, func(l config.Listener) bool { return l.FrontMirror == "" })
	if i < 0 {
		return "", errors.New("the peer must read the destination through a listener that is no front: add one without the key switch")
	}
	c, err := derive(first, first.Listeners[i], m, address)
	if err != nil {
		return "", err
	}
	text, err := c.YAML()
	if err != nil {
		return "", fmt.Errorf("write the peer's file: %w", err)
	}
	return heading(c, address) + string(text) + grantComments(first, c), nil
}

// derive builds the configuration of a peer: a second Lockstep that mirrors in the opposite direction. It starts from the existing
// Lockstep's configuration (first), and exchanges the source and the destination. The peer listens at address instead of the existing
// listener's port. All other ports move by as much as that port does, so that both Locksteps can share a machine.
func derive(first *config.Config, plain config.Listener, m config.Mirror, address string) (*config.Config, error) {
	host, port := split(address)
	ip := net.ParseIP(host)
	wildcard := ip != nil && ip.IsUnspecified() // An address such as 0.0.0.0 can be listened on, but doesn't identify a machine.
	if host == "" || port == 0 || wildcard {
		return nil, fmt.Errorf("--address %q is not the host:port under which the first Lockstep can reach the peer", address)
	}
	plainHost, plainPort := split(plain.Address)
	shift := port - plainPort
	local := host == "localhost" || net.ParseIP(host).IsLoopback()
	bind := "0.0.0.0"
	if local {
		bind = host
	}

	c := config.Default()
	own := config.Listener{Address: join(bind, port), TLS: plain.TLS, BrokerPorts: config.PortRange{First: port + 8, Last: port + 57}}
	if p := plain.BrokerPorts; p.First > 0 {
		own.BrokerPorts = config.PortRange{First: p.First + shift, Last: p.Last + shift}
	}
	if !local {
		own.AdvertisedHost = host
	}
	c.Listeners = []config.Listener{own}
	c.Destination = config.Destination{Bootstrap: m.Source.Bootstrap, TLS: m.Source.TLS, SASL: m.Source.SASL}

	// The new configuration mirrors from the cluster in first.Destination, and connects to it through the existing Lockstep's listener.
	// That listener passes SASL logins through to the brokers, so the login is the one in first.Destination. TLS, in contrast, ends at the
	// listener.
	m.Source = config.Source{
		Bootstrap: []string{
			join(cmp.Or(plain.SNI.BootstrapHost, plain.AdvertisedHost, plainHost), cmp.Or(plain.SNI.AdvertisedPort, plainPort)),
		},
		SASL: first.Destination.SASL,
	}
	if plain.TLS.Enabled {
		t := first.Destination.TLS
		m.Source.TLS = config.TLS{Enabled: true, CAFile: t.CAFile, CertFile: t.CertFile, KeyFile: t.KeyFile, PasswordFile: t.PasswordFile}
		if selfSigned(plain.TLS) {
			m.Source.TLS.CAFile = plain.TLS.CertFile
		}
	}
	// Reset the settings that were chosen for the first Lockstep's destination.
	m.ReplicationFactor = 0
	m.SameOffsets = config.DefaultMirror().SameOffsets
	c.Mirrors = []config.Mirror{m}

	_, adminPort := split(cmp.Or(first.Admin.Address, c.Admin.Address))
	c.Admin = config.Admin{Address: join(bind, adminPort+shift), TokenFile: first.Admin.TokenFile, ReadTokenFile: first.Admin.ReadTokenFile}
	if !local {
		c.Admin.TokenFile = cmp.Or(c.Admin.TokenFile, tokenFile)
	}
	if max(own.BrokerPorts.Last, adminPort+shift) > 65535 || min(own.BrokerPorts.First, adminPort+shift) < 1 {
		return nil, fmt.Errorf("the peer's other ports don't fit beside %d: choose one nearer to %d", port, plainPort)
	}
	c.Instance.ID = "peer-1"
	c.Limits = first.Limits
	c.Log = first.Log
	return &c, nil
}

func heading(c *config.Config, address string) string {
	var b strings.Builder
	m := c.Mirrors[0]
	host, _ := split(address)
	_, adminPort := split(c.Admin.Address)
	fmt.Fprintf(&b, "# The peer of mirror %s. Run it next to the source's brokers, with the files that it names.\n", m.Name)
	if c.Listeners[0].TLS.Enabled {
		fmt.Fprintf(&b, "# Its certificate must hold %s, and source.tls must trust the first Lockstep's.\n", host)
	}
	fmt.Fprintf(&b, "# When it runs, change mirror %s in the first Lockstep's file:\n#\n", m.Name)
	fmt.Fprintf(&b, "#   source:\n#     bootstrap: [%q]\n", address)
	if t := c.Listeners[0].TLS; selfSigned(t) {
		fmt.Fprintf(&b, "#     tls: {enabled: true, ca_file: %q}\n", t.CertFile)
	} else if t.Enabled != c.Destination.TLS.Enabled {
		fmt.Fprintf(&b, "#     tls: {enabled: %t}\n", t.Enabled)
	}
	fmt.Fprintf(&b, "#   source_admin:\n#     address: %q\n", join(host, adminPort))
	if c.Admin.TokenFile != "" {
		fmt.Fprintf(&b, "#     token_file: %q\n", c.Admin.TokenFile)
	}
	return b.String()
}

// selfSigned reports whether a listener's certificate is self-signed, like the certificates that `lockstep init` creates.
func selfSigned(t config.ListenerTLS) bool {
	s, err := t.Server("")
	if s == nil || err != nil {
		return false
	}
	leaf := s.Config().Certificates[0].Leaf
	return bytes.Equal(leaf.RawIssuer, leaf.RawSubject)
}

// grantComments returns YAML comments with the commands that grant the rights which the new configuration c needs on both clusters. Each
// command names a file with an administrator's login for the "source" or the "destination". These two words refer to the roles in the
// existing configuration (first), so that the file names are the same as in the output of `lockstep init`.
func grantComments(first, c *config.Config) string {
	var b strings.Builder
	m := &c.Mirrors[0]
	for _, side := range []struct {
		what, role string
		cluster    config.Destination
		grants     []rights.Grant
	}{
		{"the cluster behind the peer", "source", c.Destination, rights.Destination(m)},
		{"the other cluster", "destination", first.Destination, rights.Source(m)},
	} {
		fmt.Fprintf(&b, "\n# If %s has an authorizer, give these rights there:\n", side.what)
		login := config.Source{Bootstrap: side.cluster.Bootstrap, TLS: side.cluster.TLS, SASL: side.cluster.SASL}
		for _, command := range rights.Commands(side.role, login, side.grants) {
			fmt.Fprintf(&b, "#   %s\n", command)
		}
	}
	return b.String()
}

// split splits an address into host and port. The port is 0 if address has no usable port.
func split(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	n, _ := strconv.ParseUint(text, 10, 16)
	if n > 65534 {
		n = 0
	}
	return host, int(n)
}

func join(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }
