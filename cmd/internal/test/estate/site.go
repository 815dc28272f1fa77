package estate

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// Mirror is an entry of the configuration's mirrors.
type Mirror struct {
	Name string
	Keys string // in YAML's flow style, without the name and the source
}

// Site has a source, a destination, and instances behind one address. Each mirror has a front there.
type Site struct {
	*world.World
	Source, Destination *world.Cluster
	Mirrors             []Mirror // [Site.Configure] puts a change into effect

	dir       string
	shape     Shape
	balancer  *simnet.Balancer
	instances []*world.Instance // the peer's comes last
	names     []string
}

const (
	siteIP = "127.0.2.10"
	peerIP = "127.0.1.11"
	// patience bounds each wait, in virtual time.
	patience = 2 * time.Minute
)

// Shape is the kind of an installation.
type Shape string

// These are the shapes.
const (
	Alone    Shape = "alone"
	WithPeer Shape = "peer"  // a Lockstep in front of the source mirrors back
	TwoSites Shape = "sites" // the second instance runs next to the source, and there is only one mirror
)

// Options describe a [Site].
type Options struct {
	Instances int
	Shape     Shape
	Topics    []string // each gets two partitions
	Mirrors   []Mirror
}

// Start returns a site whose instances are ready.
func Start(w *world.World, o Options) *Site {
	w.Helper()
	s := &Site{World: w, Mirrors: o.Mirrors, dir: w.TempDir(), shape: o.Shape, balancer: w.Net.Balancer(siteIP)}
	stock := kfake.MaxVersions(kversion.V4_3_0())
	s.Source = w.Cluster(world.ClusterOptions{ID: "old", Site: "old", IP: "127.0.1.1", Brokers: 2, Fake: []kfake.Opt{stock, kfake.SeedTopics(2, o.Topics...)}})
	s.Destination = w.Cluster(world.ClusterOptions{ID: "new", Site: "new", IP: "127.0.2.1", Brokers: 2, Fake: []kfake.Opt{stock}})
	for i := range o.Instances {
		s.names = append(s.names, fmt.Sprint("front-", i))
	}
	if o.Shape == WithPeer {
		s.names = append(s.names, "peer")
	}
	s.instances = make([]*world.Instance, len(s.names))
	w.Cleanup(func() {
		for i, name := range s.names {
			if w.Failed() {
				w.Logf("the log of %s:\n%s", name, s.Logged(i))
			}
		}
	})
	s.Configure()
	for i := len(s.names) - 1; i >= 0; i-- {
		s.serve(i)
	}
	for i := range s.names {
		s.admit(i)
	}
	return s
}

func (s *Site) isPeer(i int) bool { return s.shape == WithPeer && i == len(s.names)-1 }

func (s *Site) place(i int) string {
	if s.isPeer(i) || s.shape == TwoSites && i == 1 {
		return "old"
	}
	return "new"
}

func (s *Site) ip(i int) string {
	if s.isPeer(i) {
		return peerIP
	}
	return fmt.Sprint("127.0.2.", 11+i)
}

func (s *Site) path(i int, file string) string { return filepath.Join(s.dir, s.names[i], file) }

func (s *Site) file(i int) string {
	var b strings.Builder
	line := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	host, own, source := siteIP, s.Destination.Addr(0), fmt.Sprintf("source: {bootstrap: [%q]}", s.Source.Addr(0))
	switch {
	case s.shape == TwoSites:
		line(`listeners: [{address: "%s:9010", advertised_host: %s, broker_ports: 9011-9012}]`, s.ip(i), host)
		line("clusters: [{name: old, bootstrap: [%q]}, {name: new, bootstrap: [%q]}]", s.Source.Addr(0), own)
		line("admin: {address: \"%s:9644\"}\ninstance: {id: %s, site: %s}", s.ip(i), s.names[i], s.place(i))
		line("mirrors: [{name: %s, %s}]", s.Mirrors[0].Name, s.Mirrors[0].Keys)
		return b.String()
	case s.isPeer(i):
		host, own, source = peerIP, s.Source.Addr(0), fmt.Sprintf("source: {bootstrap: [%q]}", s.Plain())
	case s.shape == WithPeer:
		source = fmt.Sprintf(`source: {bootstrap: ["%s:9000"]}, source_admin: {address: "%[1]s:9644"}`, peerIP)
	}
	line("listeners:\n  - {address: \"%s:9000\", advertised_host: %s, broker_ports: 9001-9002}", s.ip(i), host)
	for n, m := range s.Mirrors {
		if port := 9010 + 10*n; !s.isPeer(i) {
			line("  - {address: \"%s:%d\", advertised_host: %s, broker_ports: %d-%d, switch: %s}", s.ip(i), port, host, port+1, port+2, m.Name)
		}
	}
	line("destination: {bootstrap: [%q]}\nadmin: {address: \"%s:9644\"}\ninstance: {id: %s}\nmirrors:", own, s.ip(i), s.names[i])
	for _, m := range s.Mirrors {
		line("  - {name: %s, %s, %s}", m.Name, source, m.Keys)
	}
	return b.String()
}

// Configure writes the files of some instances, or of all, and has those that run read them.
func (s *Site) Configure(only ...int) {
	s.Helper()
	for i := 0; len(only) == 0 && i < len(s.names); i++ {
		s.Configure(i)
	}
	for _, i := range only {
		require.NoError(s, os.MkdirAll(s.path(i, ""), 0o755))
		require.NoError(s, os.WriteFile(s.path(i, "lockstep.yaml"), []byte(s.file(i)), 0o600))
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
	s.instances[i], err = s.World.Serve(s.place(i), s.path(i, "lockstep.yaml"), s.path(i, "log"))
	require.NoError(s, err)
}

func (s *Site) admit(i int) {
	s.Helper()
	require.NoError(s, s.instances[i].AwaitReady(patience))
	if !s.isPeer(i) {
		s.balancer.SetUp(s.ip(i), true)
	}
}

// Kill kills an instance, and takes it out of the clients' address.
func (s *Site) Kill(i int) {
	s.Helper()
	s.balancer.SetUp(s.ip(i), false)
	require.NoError(s, s.instances[i].Kill())
	s.instances[i] = nil
}

// Lose ends the cluster and the instance at one of [TwoSites].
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
func (s *Site) Logged(i int) string {
	text, _ := os.ReadFile(s.path(i, "log")) // one that has never run has none
	return string(text)
}

// Plain returns the address of the listeners that show the destination.
func (s *Site) Plain() string { return siteIP + ":9000" }

// Front returns the address of a mirror's front.
func (s *Site) Front(mirror string) string {
	for n, m := range s.Mirrors {
		if m.Name == mirror {
			return fmt.Sprintf("%s:%d", siteIP, 9010+10*n)
		}
	}
	s.Fatalf("there is no mirror %s", mirror)
	return ""
}

// Way returns the options of a client that dials an address.
func (s *Site) Way(id, address string) []kgo.Opt {
	return []kgo.Opt{kgo.SeedBrokers(address), kgo.Dialer(s.Net.Host("clients", id).DialContext), kgo.ClientID(id), kgo.DisableClientMetrics()}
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
	if s.shape == TwoSites {
		address = s.Front(s.Mirrors[0].Name)
	}
	require.NoError(s, c.Audit(ctx, s.Way("auditor", address)...))
}

// Run runs a command line, without the program's name, at the first instance that lives.
func (s *Site) Run(line string) (out string, code int) {
	at := max(slices.IndexFunc(s.instances, func(i *world.Instance) bool { return i != nil }), 0)
	out, problems, code := s.Shell(s.Context(), s.Net.Host("clients", "operator"), s.path(at, ""), "lockstep "+line)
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
