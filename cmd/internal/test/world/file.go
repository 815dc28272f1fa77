package world

import (
	"fmt"
	"net"
	"strconv"
	"strings"
)

// Shape is the kind of an installation.
type Shape string

// These are the shapes.
const (
	Alone    Shape = "alone"     // instances in front of the second cluster mirror the first
	WithPeer Shape = "peer"      // those in front of the first mirror back
	ReadOnly Shape = "read_only" // like Alone, but the file has clusters, and there is only one mirror
	TwoSites Shape = "sites"     // all instances serve both clusters, and there is only one mirror
)

// Mirror is an entry of the configuration's mirrors.
type Mirror struct {
	Name string
	Keys string // in YAML's flow style, without the name and the source
}

// Listener is an entry of the configuration's listeners.
type Listener struct {
	Address, AdvertisedHost string
	// The brokers with the ids below Brokers have a port each, from BrokerPort on.
	BrokerPort, Brokers int
}

// ListenerAt returns a listener whose brokers have the ports after its own.
func ListenerAt(ip string, port, brokers int) Listener {
	return Listener{Address: net.JoinHostPort(ip, strconv.Itoa(port)), BrokerPort: port + 1, Brokers: brokers}
}

// File is the configuration of one instance. It needs no world, so a real process can read it too, also one of an earlier release.
type File struct {
	Shape     Shape
	ID, Admin string
	// At is the cluster next to which the instance runs: 0 for the first, and 1 for the second.
	At int
	// Names and Bootstrap describe the two clusters. Only [TwoSites] and [ReadOnly] have names in their files.
	Names     [2]string
	Bootstrap [2][]string
	Mirrors   []Mirror
	// Plain shows the instance's own cluster, unless the file has clusters. Fronts go with the mirrors, and a peer has none.
	Plain  Listener
	Fronts []Listener
	// PeerAdmin is the admin address in front of the first cluster.
	PeerAdmin string
	// These add to each listener and each cluster, after a comma.
	ListenerKeys, ClusterKeys string
	KeysOf                    [2]string // for one cluster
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
			listener(front, ", cutover: "+f.Mirrors[n].Name) // every release knows this name of the key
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
