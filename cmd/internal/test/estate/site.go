package estate

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// Mirror is an entry of the configuration's mirrors.
type Mirror = world.Mirror

// Site has a source, a destination, and instances behind one address. Each mirror has a front there.
type Site struct {
	*world.World
	*world.Installation // [Site.Configure] puts a change of its mirrors into effect
	Source, Destination *world.Cluster

	instances []*world.Instance // in the order of the nodes
}

// patience bounds each wait, in virtual time.
const patience = 2 * time.Minute

// Options describe a [Site].
type Options struct {
	Shape       world.Shape
	Topics      []string // each gets two partitions
	Mirrors     []Mirror
	Fake        []kfake.Opt    // for both clusters
	FakeOf      [2][]kfake.Opt // for one of them
	ClusterKeys string         // see [world.File]
}

// Start returns a site whose two instances are ready. At two sites, the second runs next to the source. A peer is a third.
func Start(w *world.World, o Options) *Site {
	w.Helper()
	instances := map[world.Shape][2][]string{
		world.Alone:    {nil, {"front-0", "front-1"}},
		world.WithPeer: {{"peer"}, {"front-0", "front-1"}},
		world.TwoSites: {{"front-1"}, {"front-0"}},
	}
	in := w.Install(world.Plan{
		Shape: o.Shape, Instances: instances[o.Shape], Brokers: 2, Balanced: true,
		Mirrors: o.Mirrors, Fake: o.Fake, FakeOf: o.FakeOf, ClusterKeys: o.ClusterKeys,
	})
	s := &Site{
		World:        w,
		Installation: in,
		Source:       in.Sites[0].Cluster,
		Destination:  in.Sites[1].Cluster,
		instances:    make([]*world.Instance, len(in.Nodes())),
	}
	for _, topic := range o.Topics {
		require.NoError(w, s.Source.CreateTopic(topic, 2, nil))
	}
	s.Configure()
	for i := range slices.Backward(s.instances) {
		s.serve(i)
	}
	for i := range slices.Backward(s.instances) {
		s.admit(i)
	}
	return s
}

// Configure writes the files of some instances, or of all, and has those that run read them.
func (s *Site) Configure(only ...int) {
	s.Helper()
	for i := 0; len(only) == 0 && i < len(s.instances); i++ {
		s.Configure(i)
	}
	for _, i := range only {
		require.NoError(s, s.Nodes()[i].Save(s.Nodes()[i].File()))
		if s.instances[i] != nil {
			require.NoError(s, s.instances[i].Signal(syscall.SIGHUP))
		}
	}
}

// Serve starts an instance.
func (s *Site) Serve(i int) {
	s.Helper()
	s.serve(i)
	s.admit(i)
}

func (s *Site) serve(i int) {
	s.Helper()
	var err error
	s.instances[i], err = s.Nodes()[i].Serve()
	require.NoError(s, err)
}

func (s *Site) admit(i int) {
	s.Helper()
	require.NoError(s, s.instances[i].AwaitReady(patience))
	s.setUp(i, true)
}

func (s *Site) setUp(i int, up bool) { s.Nodes()[i].Site.Balancer.SetUp(s.Nodes()[i].IP, up) }

// Kill kills an instance, and takes it out of the clients' address.
func (s *Site) Kill(i int) {
	s.Helper()
	s.setUp(i, false)
	require.NoError(s, s.instances[i].Kill())
	s.instances[i] = nil
}

// Lose ends the cluster and the instance at one of two sites.
func (s *Site) Lose(place string) {
	s.Helper()
	s.cluster(place).Down()
	s.Kill(s.instanceAt(place))
}

// Restore starts them again.
func (s *Site) Restore(place string) {
	s.Helper()
	s.cluster(place).Up()
	s.Serve(s.instanceAt(place))
}

func (s *Site) cluster(place string) *world.Cluster {
	return map[string]*world.Cluster{"old": s.Source, "new": s.Destination}[place]
}

func (s *Site) instanceAt(place string) int { return map[string]int{"old": 1, "new": 0}[place] }

// Logged returns an instance's log.
func (s *Site) Logged(i int) string { return s.Nodes()[i].ReadLog() }

// Plain returns the address of the listeners that show the destination.
func (s *Site) Plain() string { return s.Sites[1].Address(world.PlainPort) }

// Front returns the address of a mirror's front.
func (s *Site) Front(mirror string) string {
	for n, m := range s.Mirrors {
		if m.Name == mirror {
			return s.Sites[1].Address(world.FrontPort + n)
		}
	}
	s.Fatalf("there is no mirror %s", mirror)
	return ""
}

// Way returns the options of a client that dials an address.
func (s *Site) Way(id, address string) []kgo.Opt {
	return []kgo.Opt{
		kgo.SeedBrokers(address), kgo.Dialer(s.Net.Host("clients", id).DialContext), kgo.ClientID(id), kgo.DisableClientMetrics(),
	}
}

// Connect returns a client of an address, which ends with the world.
func (s *Site) Connect(id, address string, opts ...kgo.Opt) *kgo.Client {
	s.Helper()
	return s.Client(s.Net.Host("clients", id), address, append(opts, kgo.ClientID(id))...)
}

// Admin returns a client of a cluster's own brokers.
func (s *Site) Admin(c *world.Cluster) *kadm.Client {
	return kadm.NewClient(s.Connect("administrator", c.Addr(0)))
}

// Crowd starts applications, which end with the world. front names the mirror whose front an application dials.
func (s *Site) Crowd(front func(id string) string, apps ...App) *Crowd {
	addresses := map[string]string{}
	for _, a := range apps {
		addresses[a.ID] = s.Front(front(a.ID))
	}
	c := &Crowd{Options: func(id string) []kgo.Opt { return s.Way(id, addresses[id]) }, Pace: 100 * time.Millisecond}
	c.Start(s.Context(), apps...)
	s.Cleanup(c.End)
	return c
}

// Audit audits a crowd by what the destination shows, or at two sites the front.
func (s *Site) Audit(c *Crowd) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()
	address := s.Plain()
	if s.Shape == world.TwoSites {
		address = s.Front(s.Mirrors[0].Name)
	}
	require.NoError(s, c.Audit(ctx, s.Way("auditor", address)...))
}

// Run runs a command line, without the program's name, at the first instance that lives.
func (s *Site) Run(line string) (out string, code int) {
	at := max(slices.IndexFunc(s.instances, func(i *world.Instance) bool { return i != nil }), 0)
	out, problems, code := s.Shell(s.Context(), s.Net.Host("clients", "operator"), s.Nodes()[at].Dir, "lockstep "+line)
	return out + problems, code
}

// Says runs a command line, which must exit with code and print something that matches pattern.
func (s *Site) Says(line string, code int, pattern string) string {
	s.Helper()
	out, got := s.Run(line)
	require.Regexp(s, "(?s)"+pattern, out, line)
	require.Equal(s, code, got, out)
	return out
}

// ComesTo is like Says, but repeats the command until it does.
func (s *Site) ComesTo(line string, code int, pattern string) string {
	s.Helper()
	wanted := regexp.MustCompile("(?s)" + pattern)
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		if out, got := s.Run(line); got == code && wanted.MatchString(out) {
			return out
		}
	}
	return s.Says(line, code, pattern)
}

// Switch waits until a switch is ready, and then makes it.
func (s *Site) Switch(mirror string, flags ...string) string {
	s.Helper()
	line := strings.Join(append([]string{"switch --mirror", mirror}, flags...), " ")
	s.ComesTo(line+" --check", 0, "Ready to switch: yes")
	return s.Says(line, 0, "Switched")
}
