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

// Mirror is the configuration of one mirror in a test: an entry of the list "mirrors" in the configuration file.
type Mirror = world.Mirror

// Deployment is a simulated installation for tests of waves: a source, a destination, and Lockstep instances behind one load balancer
// address. Each mirror has a front at that address.
type Deployment struct {
	*world.World
	*world.Installation // After a change to the installation's mirrors, call [Deployment.Configure].
	Source, Destination *world.Cluster

	instances []*world.Instance // in the order of the installation's nodes
}

// waitLimit is the timeout of each wait, in virtual time.
const waitLimit = 2 * time.Minute

// Options are the settings for a simulated installation ([Deployment]): how its instances are arranged, its topics and mirrors, and the
// options of its fake clusters.
type Options struct {
	Shape       world.Shape
	Topics      []string // each topic is created with two partitions
	Mirrors     []Mirror
	Fake        []kfake.Opt    // for both clusters
	FakeOf      [2][]kfake.Opt // for the source alone, and for the destination alone
	ClusterKeys string         // further configuration keys for the clusters, as in [world.File]
}

// Start sets up a deployment with two instances, and waits until they are ready. With two sites, the second instance runs next to the
// source. With world.WithPeer, a third instance runs in front of the source.
func Start(w *world.World, o Options) *Deployment {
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
	s := &Deployment{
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
		s.addToBalancer(i)
	}
	return s
}

// Configure writes the configuration files of the given instances, or of all instances if none is given. It makes the running instances
// reload their files.
func (s *Deployment) Configure(only ...int) {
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
func (s *Deployment) Serve(i int) {
	s.Helper()
	s.serve(i)
	s.addToBalancer(i)
}

func (s *Deployment) serve(i int) {
	s.Helper()
	var err error
	s.instances[i], err = s.Nodes()[i].Serve()
	require.NoError(s, err)
}

func (s *Deployment) addToBalancer(i int) {
	s.Helper()
	require.NoError(s, s.instances[i].AwaitReady(waitLimit))
	s.setInBalancer(i, true)
}

func (s *Deployment) setInBalancer(i int, up bool) {
	s.Nodes()[i].Site.Balancer.SetUp(s.Nodes()[i].IP, up)
}

// Kill kills an instance, and removes it from the load balancer.
func (s *Deployment) Kill(i int) {
	s.Helper()
	s.setInBalancer(i, false)
	require.NoError(s, s.instances[i].Kill())
	s.instances[i] = nil
}

// Lose takes down the cluster and the instance at one of two sites, "old" or "new".
func (s *Deployment) Lose(place string) {
	s.Helper()
	s.cluster(place).Down()
	s.Kill(s.instanceAt(place))
}

// Restore restarts the cluster and the instance that Lose has taken down.
func (s *Deployment) Restore(place string) {
	s.Helper()
	s.cluster(place).Up()
	s.Serve(s.instanceAt(place))
}

func (s *Deployment) cluster(place string) *world.Cluster {
	return map[string]*world.Cluster{"old": s.Source, "new": s.Destination}[place]
}

func (s *Deployment) instanceAt(place string) int { return map[string]int{"old": 1, "new": 0}[place] }

// Logged returns an instance's log.
func (s *Deployment) Logged(i int) string { return s.Nodes()[i].ReadLog() }

// PlainAddr returns the address of the listeners that always pass clients to the destination.
func (s *Deployment) PlainAddr() string { return s.Sites[1].Address(world.PlainPort) }

// Front returns the address of a mirror's front.
func (s *Deployment) Front(mirror string) string {
	for n, m := range s.Mirrors {
		if m.Name == mirror {
			return s.Sites[1].Address(world.FrontPort + n)
		}
	}
	s.Fatalf("there is no mirror %s", mirror)
	return ""
}

// ClientOptions returns the options for a client with the given id that connects to address on the simulated network.
func (s *Deployment) ClientOptions(id, address string) []kgo.Opt {
	return []kgo.Opt{
		kgo.SeedBrokers(address), kgo.Dialer(s.Net.Host("clients", id).DialContext), kgo.ClientID(id), kgo.DisableClientMetrics(),
	}
}

// Connect returns a client that is connected to address. The client is closed when the simulation ends.
func (s *Deployment) Connect(id, address string, opts ...kgo.Opt) *kgo.Client {
	s.Helper()
	return s.Client(s.Net.Host("clients", id), address, append(opts, kgo.ClientID(id))...)
}

// Admin returns an admin client that connects straight to a cluster's brokers.
func (s *Deployment) Admin(c *world.Cluster) *kadm.Client {
	return kadm.NewClient(s.Connect("administrator", c.Addr(0)))
}

// StartWorkload starts applications, which run until the simulation ends. For an application's id, front returns the mirror whose front the
// application connects to.
func (s *Deployment) StartWorkload(front func(id string) string, apps ...App) *Workload {
	addresses := map[string]string{}
	for _, a := range apps {
		addresses[a.ID] = s.Front(front(a.ID))
	}
	c := &Workload{Options: func(id string) []kgo.Opt { return s.ClientOptions(id, addresses[id]) }, Pace: 100 * time.Millisecond}
	c.Start(s.Context(), apps...)
	s.Cleanup(c.End)
	return c
}

// Audit runs [Workload.Audit] against the destination. With two sites, it reads through the front instead.
func (s *Deployment) Audit(c *Workload) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), waitLimit)
	defer cancel()
	address := s.PlainAddr()
	if s.Shape == world.TwoSites {
		address = s.Front(s.Mirrors[0].Name)
	}
	require.NoError(s, c.Audit(ctx, s.ClientOptions("auditor", address)...))
}

// Run runs a lockstep command with the configuration of the first running instance. line doesn't include the program's name.
func (s *Deployment) Run(line string) (out string, code int) {
	at := max(slices.IndexFunc(s.instances, func(i *world.Instance) bool { return i != nil }), 0)
	out, problems, code := s.Shell(s.Context(), s.Net.Host("clients", "operator"), s.Nodes()[at].Dir, "lockstep "+line)
	return out + problems, code
}

// Expect runs a lockstep command, which must exit with code and print something that matches pattern.
func (s *Deployment) Expect(line string, code int, pattern string) string {
	s.Helper()
	out, got := s.Run(line)
	require.Regexp(s, "(?s)"+pattern, out, line)
	require.Equal(s, code, got, out)
	return out
}

// ExpectEventually is like Expect, but repeats the command until the exit code and the output match, or waitLimit has passed.
func (s *Deployment) ExpectEventually(line string, code int, pattern string) string {
	s.Helper()
	wanted := regexp.MustCompile("(?s)" + pattern)
	for end := time.Now().Add(waitLimit); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		if out, got := s.Run(line); got == code && wanted.MatchString(out) {
			return out
		}
	}
	return s.Expect(line, code, pattern)
}

// Switch waits until a switch is ready, and then makes it.
func (s *Deployment) Switch(mirror string, flags ...string) string {
	s.Helper()
	line := strings.Join(append([]string{"switch --mirror", mirror}, flags...), " ")
	s.ExpectEventually(line+" --check", 0, "Ready to switch: yes")
	return s.Expect(line, 0, "Switched")
}
