package world

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These ports are the same on every instance. The fronts of further mirrors follow FrontPort.
const (
	FrontPort = 9092
	PlainPort = 9192
	AdminPort = 9644
)

// Plan describes an installation. A change of its shape or of any keys shows in the files that are made afterwards.
type Plan struct {
	Shape Shape
	// Names are those of the clusters and of their sites, by default "old" and "new".
	Names [2]string
	// Instances has the ids of those next to each cluster.
	Instances [2][]string
	// Brokers is their number in each cluster, and Fake adds to their options. FakeOf does so for one cluster.
	Brokers int
	Fake    []kfake.Opt
	FakeOf  [2][]kfake.Opt
	// Balanced puts the instances behind load balancers. At [TwoSites], all share that of the second site.
	Balanced bool
	// Dir gets a folder for each instance. By default it is the test's, which shows the ends of the logs if it fails.
	Dir string

	// These go into each [File].
	Mirrors                   []Mirror
	ListenerKeys, ClusterKeys string
	Lines                     []string
}

// Installation is two clusters, and the instances next to them.
type Installation struct {
	Plan
	Sites [2]*Site
	w     *World
}

// Site is a cluster with the instances next to it.
type Site struct {
	Name    string
	Cluster *Cluster
	Nodes   []*Node
	// Host is what clients dial: the balancer, or else the first instance. It is empty without instances.
	Host string
	// Balancer may be nil. It has no servers at first.
	Balancer *simnet.Balancer
}

// Node is where an instance runs, whether it does now or not.
type Node struct {
	ID, IP, Dir string
	Site        *Site
	in          *Installation
}

// Install starts the clusters, and gives each instance its address and folder. It starts no instance.
func (w *World) Install(p Plan) *Installation {
	w.Helper()
	p.Names = cmp.Or(p.Names, [2]string{"old", "new"})
	in := &Installation{Plan: p, w: w}
	if in.Dir == "" {
		in.Dir = w.TempDir()
		w.Cleanup(in.showLogs)
	}
	for at, name := range slices.Backward(p.Names[:]) {
		ip := func(host int) string { return fmt.Sprintf("127.0.%d.%d", at+1, host) }
		s := &Site{Name: name, Cluster: w.Cluster(ClusterOptions{
			ID: name, Site: name, IP: ip(1), Brokers: p.Brokers,
			Fake: append(slices.Concat(p.Fake, p.FakeOf[at]), kfake.MaxVersions(kversion.V4_3_0())), // left alone, kfake plays a Kafka that is not released yet
		})}
		for n, id := range p.Instances[at] {
			s.Nodes = append(s.Nodes, &Node{ID: id, IP: ip(11 + n), Dir: filepath.Join(in.Dir, id), Site: s, in: in})
			require.NoError(w, os.Mkdir(s.Nodes[n].Dir, 0o755))
		}
		in.Sites[at] = s
		switch {
		case len(s.Nodes) == 0:
		case !p.Balanced:
			s.Host = s.Nodes[0].IP
		case p.Shape == TwoSites && at == 0:
			s.Host, s.Balancer = in.Sites[1].Host, in.Sites[1].Balancer
		default:
			s.Host, s.Balancer = ip(10), w.Net.Balancer(ip(10))
		}
	}
	return in
}

// Nodes returns those of the second site, and then those of the first.
func (in *Installation) Nodes() []*Node { return slices.Concat(in.Sites[1].Nodes, in.Sites[0].Nodes) }

func (in *Installation) showLogs() {
	for _, n := range in.Nodes() {
		log := n.Logged()
		if in.w.Failed() {
			in.w.Logf("the log of %s:\n%s", n.ID, log[max(len(log)-12000, 0):])
		}
	}
}

// Address returns what clients dial for a port of the site's instances.
func (s *Site) Address(port int) string { return fmt.Sprint(s.Host, ":", port) }

// Address returns that of one of the instance's ports.
func (n *Node) Address(port int) string { return fmt.Sprint(n.IP, ":", port) }

// File returns the instance's configuration, as the guides have it.
func (n *Node) File() File {
	in := n.in
	listener := func(port, brokerPort int) Listener {
		l := Listener{Address: n.Address(port), BrokerPort: brokerPort, Brokers: in.Brokers}
		if in.Balanced {
			l.AdvertisedHost = n.Site.Host
		}
		return l
	}
	f := File{
		Shape: in.Shape, ID: n.ID, Admin: n.Address(AdminPort), At: slices.Index(in.Sites[:], n.Site), Names: in.Names,
		Plain: listener(PlainPort, 9200), PeerAdmin: in.Sites[0].Address(AdminPort),
		Mirrors: slices.Clone(in.Mirrors), ListenerKeys: in.ListenerKeys, ClusterKeys: in.ClusterKeys, Lines: slices.Clone(in.Lines),
	}
	for at, s := range in.Sites {
		f.Bootstrap[at] = s.Cluster.Addrs()
		if in.Shape == WithPeer && s != n.Site {
			f.Bootstrap[at] = []string{s.Address(PlainPort)}
		}
	}
	for m := range in.Mirrors {
		f.Fronts = append(f.Fronts, listener(FrontPort+m, 9100+10*m))
	}
	return f
}

// Save writes the instance's file. The rename keeps a running instance from reading half of it.
func (n *Node) Save(f File) error {
	path := filepath.Join(n.Dir, "lockstep.yaml")
	if err := os.WriteFile(path+".new", []byte(f.String()), 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// Serve starts the instance with the file that was last saved.
func (n *Node) Serve() (*Instance, error) {
	return n.in.w.Serve(n.Site.Name, filepath.Join(n.Dir, "lockstep.yaml"), filepath.Join(n.Dir, "log"))
}

// Logged returns what all runs of the instance have logged.
func (n *Node) Logged() string {
	text, _ := os.ReadFile(filepath.Join(n.Dir, "log")) // one that has never run has none
	return string(text)
}
