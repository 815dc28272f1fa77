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

// These ports are the same on every instance. The fronts of further mirrors use the ports after FrontPort.
const (
	FrontPort = 9092
	PlainPort = 9192
	AdminPort = 9644
)

// Plan describes the Lockstep installation that [World.Install] builds for a test: its topology, clusters, instances and configuration
// keys. A later change to the shape or the keys affects the configuration files that are generated afterwards.
type Plan struct {
	Shape Shape
	// Names holds the names of the two clusters and their sites, by default "old" and "new".
	Names [2]string
	// Instances holds, for each cluster, the ids of the instances next to it.
	Instances [2][]string
	// Brokers is the number of brokers in each cluster. Fake holds further kfake options for both clusters, and FakeOf for each single
	// cluster.
	Brokers int
	Fake    []kfake.Opt
	FakeOf  [2][]kfake.Opt
	// Balanced puts the instances behind load balancers. With [TwoSites], all instances share the second site's load balancer.
	Balanced bool
	// Dir is the folder in which each instance gets a subfolder. By default it is the test's temporary folder, and then a failed test
	// prints the end of each instance's log.
	Dir string

	// These fields are copied into each instance's [File].
	Mirrors                   []Mirror
	ListenerKeys, ClusterKeys string
	Lines                     []string
}

// Installation is a simulated Lockstep installation for a test: two fake Kafka clusters, and the instances next to them.
type Installation struct {
	Plan
	Sites [2]*Site
	w     *World
}

// Site is one of the two sites of a simulated installation: a fake Kafka cluster with the Lockstep instances next to it.
type Site struct {
	Name    string
	Cluster *Cluster
	Nodes   []*Node
	// Host is the address that clients dial: the load balancer's, or without a load balancer the first instance's. It is empty if the site
	// has no instances.
	Host string
	// Balancer may be nil. It has no servers at first.
	Balancer *simnet.Balancer
}

// Node is the simulated machine of one Lockstep instance, with its id, IP address and folder. A test uses it to configure, start and
// restart the instance.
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
			// by default, kfake imitates a Kafka version that is not released yet
			Fake: append(slices.Concat(p.Fake, p.FakeOf[at]), kfake.MaxVersions(kversion.V4_3_0())),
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

// Nodes returns the nodes of the second site, followed by the nodes of the first site.
func (in *Installation) Nodes() []*Node { return slices.Concat(in.Sites[1].Nodes, in.Sites[0].Nodes) }

func (in *Installation) showLogs() {
	for _, n := range in.Nodes() {
		log := n.ReadLog()
		if in.w.Failed() {
			in.w.Logf("the log of %s:\n%s", n.ID, log[max(len(log)-12000, 0):])
		}
	}
}

// Address returns the address that clients dial to reach the given port of the site's instances.
func (s *Site) Address(port int) string { return fmt.Sprint(s.Host, ":", port) }

// Address returns the address of the given port on the node.
func (n *Node) Address(port int) string { return fmt.Sprint(n.IP, ":", port) }

// File returns the instance's configuration, in the form that the guides describe.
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

// Save writes the instance's configuration file. It renames a temporary file, so that a running instance never reads a partial file.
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

// ReadLog returns what all runs of the instance have logged.
func (n *Node) ReadLog() string {
	text, _ := os.ReadFile(filepath.Join(n.Dir, "log")) // an instance that has never run has no log
	return string(text)
}
