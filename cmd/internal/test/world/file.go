package world

import (
	"fmt"
	"net"
	"strconv"
	"strings"
)

// Shape is the topology of a Lockstep installation in a test: which of the two clusters have instances, and in which directions they
// mirror.
type Shape string

// These are the possible topologies.
const (
	Alone    Shape = "alone"     // instances in front of the second cluster mirror the first cluster
	WithPeer Shape = "peer"      // like Alone, and instances in front of the first cluster mirror back
	ReadOnly Shape = "read_only" // like Alone, but configured with the key clusters, and with only one mirror
	TwoSites Shape = "sites"     // all instances serve both clusters, and there is only one mirror
)

// Mirror is one entry under the key mirrors in the Lockstep configuration file that a test generates.
type Mirror struct {
	Name string
	Keys string // the mirror's keys in YAML's flow style, without the name and the source
}

// Listener is one entry under the key listeners in the Lockstep configuration file that a test generates.
type Listener struct {
	Address, AdvertisedHost string
	// Each broker with an id below Brokers has its own port. These ports begin at BrokerPort.
	BrokerPort, Brokers int
}

// ListenerAt returns a listener at ip and port, whose ports for the brokers follow directly after port.
func ListenerAt(ip string, port, brokers int) Listener {
	return Listener{Address: net.JoinHostPort(ip, strconv.Itoa(port)), BrokerPort: port + 1, Brokers: brokers}
}

// File describes the configuration file of one Lockstep instance in a test, and renders it as YAML. It doesn't depend on the simulation, so
// a real process can read the file too, even a process of an earlier release.
type File struct {
	Shape     Shape
	ID, Admin string
	// At is the cluster next to which the instance runs: 0 for the first, and 1 for the second.
	At int
	// Names and Bootstrap describe the two clusters. The names appear in the file only for the shapes [TwoSites] and [ReadOnly].
	Names     [2]string
	Bootstrap [2][]string
	Mirrors   []Mirror
	// Plain is the listener for the instance's own cluster. It is omitted if the file has the key clusters. Fronts has one front for each
	// mirror. A peer, which runs in front of the first cluster, gets no fronts.
	Plain  Listener
	Fronts []Listener
	// PeerAdmin is the admin address of the instances in front of the first cluster.
	PeerAdmin string
	// ListenerKeys and ClusterKeys are YAML that is added to each listener and each cluster. Each must begin with a comma.
	ListenerKeys, ClusterKeys string
	KeysOf                    [2]string // like ClusterKeys, but for one cluster each
	// Lines are further keys at the top level.
	Lines []string
}

// String returns the YAML.
func (f File) String() string {
	var b strings.Builder
	line := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	listener := func(l Listener, keys string) {
		if l.AdvertisedHost != "" {
			keys += ", advertised_host: " + l.AdvertisedHost
		}
		line("  - {address: %q, broker_ports: %d-%d%s%s}", l.Address, l.BrokerPort, l.BrokerPort+l.Brokers-1, keys, f.ListenerKeys)
	}
	cluster := func(n int) string {
		return `bootstrap: ["` + strings.Join(f.Bootstrap[n], `", "`) + `"]` + f.ClusterKeys + f.KeysOf[n]
	}
	instance, source := "id: "+f.ID, ""
	line("listeners:")
	if f.Shape == TwoSites || f.Shape == ReadOnly {
		first := cluster(0)
		if f.Shape == ReadOnly {
			first += ", read_only: true"
		}
		listener(f.Fronts[0], "")
		line("clusters: [{name: %s, %s}, {name: %s, %s}]", f.Names[0], first, f.Names[1], cluster(1))
		instance += ", site: " + f.Names[f.At]
	} else {
		listener(f.Plain, "")
		for n, front := range f.Fronts[:len(f.Fronts)*f.At] {
			listener(front, ", cutover: "+f.Mirrors[n].Name) // every release accepts the key under this name
		}
		line("destination: {%s}", cluster(f.At))
		source = ", source: {" + cluster(1-f.At) + "}"
		if f.Shape == WithPeer && f.At == 1 {
			source += fmt.Sprintf(", source_admin: {address: %q}", f.PeerAdmin)
		}
	}
	line("admin: {address: %q}\ninstance: {%s}\nmirrors:", f.Admin, instance)
	for _, m := range f.Mirrors {
		line("  - {name: %s%s, %s}", m.Name, source, m.Keys)
	}
	for _, l := range f.Lines {
		line("%s", l)
	}
	return b.String()
}
