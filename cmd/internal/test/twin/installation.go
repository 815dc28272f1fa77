package twin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// These are the processes' names. first and second run in front of the new cluster, and peer runs in front of the old cluster.
const (
	first  = "first"
	second = "second"
	peer   = "peer"
)

// These are a process's ports, relative to its first port. Each listener also uses the next two ports, for the broker ids 0 and 1.
const (
	proxyPort = 0
	frontPort = 3
	adminPort = 6
)

// process is one Lockstep instance in a test run, with its folder, configuration and ports. The value outlives kills and restarts of the
// instance's `lockstep serve`.
type process struct {
	name, dir, config string
	machine           machine
	firstPort         int
	child             child // nil while the process is meant to be down
	started           time.Time
	wanted            bool // mend starts the process if it is down
	web               *http.Client
}

func (p *process) addr(port int) string { return fmt.Sprint("127.0.0.1:", p.firstPort+port) }

// installation holds the Lockstep processes of one test run, and the relays through which they reach the cluster that they copy from.
type installation struct {
	processes    map[string]*process
	toOld, toNew *link
}

// newInstallation prepares the processes, but doesn't start them. They are killed when the test ends.
func newInstallation(t testing.TB, g environment, s plot.History) (_ *installation, err error) {
	at, c, n := &installation{processes: map[string]*process{}}, g.Clusters, g.machine.net()
	for _, name := range []string{first, second, peer} {
		p := &process{
			name:    name,
			machine: g.machine,
			dir:     filepath.Join(g.dir, name),
			web:     &http.Client{Transport: &http.Transport{DialContext: n.DialContext}},
		}
		p.firstPort, err = g.machine.reserve(t, adminPort+1)
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { _ = p.kill() })
		p.wanted = name == first || (name == peer && s.Has(peer))
		at.processes[name] = p
	}
	linkTo := func(p *process, brokers string) (*link, error) {
		if !p.wanted || s.Has(sites) {
			return newLink(t, n, brokers, brokers)
		}
		return newLink(t, n, p.addr(proxyPort), p.addr(proxyPort+1+c.Broker))
	}
	at.toNew, err = linkTo(at.processes[first], c.New)
	if err != nil {
		return nil, err
	}
	at.toOld, err = linkTo(at.processes[peer], c.Old)
	if err != nil {
		return nil, err
	}
	for _, p := range at.processes {
		p.config = at.configOf(p, c, s)
		// The operator's commands use their own copy of the file, which stays valid when a step breaks the file that `lockstep serve`
		// reads.
		if err := errors.Join(os.MkdirAll(p.dir, 0o755), p.save("lockstep.yaml", p.config), p.save(servedFile, p.config)); err != nil {
			return nil, err
		}
	}
	return at, nil
}

const (
	servedFile = "served.yaml"
	allTopics  = `include: [".*"]`
	mirrorName = "dc1"

	metadataRefresh = 500 * time.Millisecond
)

func (at *installation) configOf(p *process, c Clusters, s plot.History) string {
	f := world.File{
		Shape: world.Alone, ID: p.name, Admin: p.addr(adminPort), PeerAdmin: at.processes[peer].addr(adminPort),
		At: 1, Names: [2]string{"old", "new"}, Bootstrap: [2][]string{{at.toOld.address}, {c.New}},
		Plain:  world.ListenerAt("127.0.0.1", p.firstPort+proxyPort, 2),
		Fronts: []world.Listener{world.ListenerAt("127.0.0.1", p.firstPort+frontPort, 2)},
	}
	if p.name == peer {
		f.At, f.Bootstrap = 0, [2][]string{{c.Old}, {at.toNew.address}}
	}
	if s.Has(sites) {
		f.Shape = world.TwoSites
	} else if s.Has(peer) {
		f.Shape = world.WithPeer
	}
	topics := allTopics
	pace := fmt.Sprintf("metadata_refresh: %v, groups: {interval: 1s}", metadataRefresh)
	switch {
	case s.Has(undo):
		topics += ", undo_for: 7d"
	case s.Has(follow):
		topics += ", delete_after: 1s"
	}
	if s.Has(slow) {
		pace = "metadata_refresh: 1h"
	}
	keys := fmt.Sprintf("topics: {%s}, %s, retry_backoff_max: 1s", topics, pace)
	if s.Has(inWaves) {
		keys += ", " + wavesKey
	}
	f.Mirrors = []world.Mirror{{Name: mirrorName, Keys: keys}}
	return f.String()
}

// up starts the processes that should be running but are down, and waits until they are ready.
func (at *installation) up(ctx context.Context) error {
	var started []*process
	for _, p := range at.processes {
		if p.wanted && p.child == nil {
			p.started = time.Now()
			child, err := p.machine.serve(p.dir)
			if err != nil {
				return err
			}
			p.child, started = child, append(started, p)
		}
	}
	for _, p := range started {
		if err := poll(ctx, func() error {
			if err := p.died(); err != nil {
				return plot.Final(err)
			}
			return p.get(ctx, "/readyz", nil)
		}); err != nil {
			return fmt.Errorf("%s does not get ready: %w", p.name, err)
		}
	}
	return nil
}

func (p *process) save(name, text string) error {
	// The rename keeps a running Lockstep from reading half a file.
	path := filepath.Join(p.dir, name)
	return errors.Join(os.WriteFile(path+".new", []byte(text), 0o644), os.Rename(path+".new", path))
}

// died returns a fault if the process has ended by itself.
func (p *process) died() error {
	if p.child == nil || p.child.Alive() {
		return nil
	}
	log, _ := os.ReadFile(filepath.Join(p.dir, "log"))
	from := max(len(log)-600, 0)
	for _, cause := range []string{"WARNING: DATA RACE", "\npanic: ", "fatal error: "} {
		if i := bytes.Index(log, []byte(cause)); i >= 0 {
			from = min(from, i)
		}
	}
	return plot.Faultf("a process dies", "%s has ended by itself (%v):\n%.4000s", p.name, p.child.Err(), log[from:])
}

func (p *process) kill() error { return p.end(child.Kill) }

func (p *process) end(how func(child) error) error {
	if p.child == nil {
		return nil
	}
	err := errors.Join(p.died(), how(p.child))
	p.child = nil
	p.web.CloseIdleConnections()
	return err
}

// get sends a GET request to the process's admin API, and decodes the response into result.
func (p *process) get(ctx context.Context, path string, result any) error {
	return plot.Get(ctx, p.web, "http://"+p.addr(adminPort)+path, result)
}

// shell runs a command line that begins with "lockstep ", in the folder that has the process's configuration file, as an operator would.
func (p *process) shell(ctx context.Context, line string) operator.Output {
	return p.machine.shell(ctx, p.dir, line)
}
