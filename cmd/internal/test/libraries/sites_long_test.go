//go:build long

//test:part libraries

package libraries_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// twoSites has a cluster of two brokers and an instance at each site. The clients' address leads to the instance of the site
// that will be lost, and to the other one when that is gone.
type twoSites struct {
	*cast
	doomed, survivor *site
	stories          []story
}

type site struct {
	*e2e.Lockstep
	name    string
	cluster *testkafka.Cluster
}

// newTwoSites takes the name of the site that will be lost, and further keys of the mirror.
func newTwoSites(ctx context.Context, t *testing.T, doomed, keys string) *twoSites {
	steady, built := startSteady(t), usersBinary(t)
	ports, err := testkafka.ReservePorts(4)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	s := &twoSites{cast: newCast(t, steady, "app", ports.Addr(0))}
	var sites []*site
	for _, name := range []string{"primary", "standby"} {
		sites = append(sites, &site{
			name:    name,
			cluster: testkafka.Start(t, testkafka.Options{Name: name, Brokers: 2, Props: patient("min.insync.replicas", "2")}),
		})
	}
	s.create(ctx, sites[0].cluster)
	s.doomed, s.survivor = sites[0], sites[1]
	if doomed != s.doomed.name {
		s.doomed, s.survivor = s.survivor, s.doomed
	}
	hosts := map[*site]string{s.doomed: "127.0.0.2", s.survivor: "127.0.0.3"}
	for _, at := range sites {
		at.Lockstep = e2e.Prepare(t, built, e2e.Setup{
			Source:      sites[0].cluster,
			Destination: sites[1].cluster, Instance: at.name, Site: at.name, Config: func(string) string {
				return fmt.Sprintf("listeners: [{address: '%s:%d', advertised_host: 127.0.0.1, broker_ports: %d-%d}]\n"+
					"clusters: [{name: primary, bootstrap: [%q]}, {name: standby, bootstrap: [%q]}]\n"+
					"mirrors: [{name: dc1, topics: {include: ['.*']}, %s}]\nlimits: {drain_timeout: 1s}\n",
					hosts[at], ports.First, ports.First+1, ports.First+3, sites[0].cluster.Addr(1), sites[1].cluster.Addr(1), keys)
			},
		})
	}
	for _, at := range sites {
		at.Launch()
	}
	for i := range 4 {
		_, err := (&relay.Relay{Via: func(ctx context.Context, network, address string) (net.Conn, error) {
			if conn, err := new(net.Dialer).DialContext(ctx, network, address); err == nil {
				return conn, nil
			}
			return new(net.Dialer).DialContext(ctx, network, fmt.Sprintf("%s:%d", hosts[s.survivor], ports.First+i))
		}}).Listen(t, ports.Addr(i), fmt.Sprintf("%s:%d", hosts[s.doomed], ports.First+i))
		require.NoError(t, err)
	}
	return s
}

func (s *twoSites) play(ctx context.Context, title string, fault func()) {
	st := story{title: title, from: time.Now()}
	s.t.Log(title, "begins at", st.from.Format("15:04:05.000"))
	fault()
	st.over = time.Now()
	s.goOn(ctx, st.over, 100*time.Second)
	st.end = time.Now()
	s.stories = append(s.stories, st)
}

// planned makes a switch, which gets time for a loaded machine.
func (s *twoSites) planned(ctx context.Context, title, flags string) {
	says(ctx, s.t, s.survivor.Lockstep, "Ready to switch: yes", "switch --check --max-pause 60s "+flags)
	s.play(ctx, title, func() {
		out, _ := s.survivor.CLI(ctx, strings.Fields("switch --max-pause 60s "+flags)...)
		require.Contains(s.t, out, "Switched: ")
	})
}

// lose kills all processes of the site that has the clients, while each transaction stands before another step.
func (s *twoSites) lose(ctx context.Context, title, ready string) {
	says(ctx, s.t, s.survivor.Lockstep, ready, "status")
	s.play(ctx, title, func() {
		closeGates(ctx, s.cast)
		s.lostAt = time.Now()
		if s.doomed.Lockstep != nil {
			s.doomed.Kill9()
		}
		for _, id := range []int{1, 2, testkafka.ControllerID} {
			if id == 1 || s.doomed.cluster.Brokers() > 1 { // a single broker is its own controller
				require.NoError(s.t, s.doomed.cluster.Kill(id))
			}
		}
		s.openGates()
		out, _ := s.survivor.CLI(ctx, "switch", "--lost", "--to", s.survivor.name)
		require.Contains(s.t, out, "Switched: ")
	})
}

const (
	onlyInstance  = "restart of the only instance"
	lostSite      = "lost site"
	lostProtected = "lost site with `zero_loss.transactions`"
)

func TestLibrariesThroughASwitchAndALostSite(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	s := newTwoSites(ctx, t, "standby", "")
	begin(ctx, s.cast)
	s.planned(ctx, "planned switch", "--to standby")
	s.lose(ctx, lostSite, "Moved to standby: a failover now loses")
	s.end(ctx)
	e2e.Publish(t, "cmd/internal/test/libraries/clients-moving.md", "a switch and a lost site", s.judge())
}

// Every library moves in a wave, ahead of its input, which then follows.
func TestLibrariesThroughAWave(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	s := newTwoSites(ctx, t, "primary", `waves: [{name: apps, clients: {ids: ['app\..*']}, topics: ['app\..*']}]`)
	begin(ctx, s.cast)
	s.planned(ctx, "their wave's switch", "--to standby --mirror apps")
	s.planned(ctx, "their input's switch", "--to standby")
	s.end(ctx)
	e2e.Publish(t, "cmd/internal/test/libraries/clients-moving.md", "a wave", s.judge())
}

func TestLibrariesLoseNothingWithTheirSite(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	s := newTwoSites(ctx, t, "primary", "zero_loss: {transactions: true}")
	says(ctx, t, s.survivor.Lockstep, "Transactions are protected", "status")
	begin(ctx, s.cast)
	s.lose(ctx, lostProtected, "Transactions are protected")
	s.end(ctx)
	e2e.Publish(t, "cmd/internal/test/libraries/clients-moving.md", "a lost site with zero loss", s.judge())
}

// judge fails the test for whatever the manual doesn't allow, and returns a table of what the libraries have met.
func (s *twoSites) judge() string {
	table := "| library |"
	for _, st := range s.stories {
		table += " " + st.title + " |"
	}
	table += "\n|---|" + strings.Repeat("---|", len(s.stories)) + "\n"
	var libraries []string
	cells := map[[2]string][]string{}
	longest := map[[2]string]time.Duration{}
	for _, st := range s.stories {
		for _, p := range s.parts {
			f, cell := s.fate(p, st), [2]string{p.library, st.title}
			line := fmt.Sprintf("%s, %v: %v", st.title, p, f)
			if allowed(p, st, f) {
				s.t.Log(line)
			} else {
				s.t.Error("WRONG:", line)
			}
			if !slices.Contains(libraries, p.library) {
				libraries = append(libraries, p.library)
			}
			longest[cell] = max(longest[cell], f.back)
			if word := inBrief(p, f); word != "" && !slices.Contains(cells[cell], word) {
				cells[cell] = append(cells[cell], word)
			}
		}
	}
	for _, library := range libraries {
		table += "| " + library + " |"
		for _, st := range s.stories {
			cell := [2]string{library, st.title}
			table += " " + strings.Join(append([]string{fmt.Sprintf("%.0f s", longest[cell].Seconds())}, cells[cell]...), ", ") + " |"
		}
		table += "\n"
	}
	return table
}

// allowed reports whether an actor may fare like this in a story.
func allowed(p part, st story, f fate) bool {
	outage := st.title == lostProtected || st.title == onlyInstance
	switch {
	case f.hangs:
		return false
	case st.title == lostSite:
		return true
	case f.lost > 0:
		return false
	case !p.writes():
		return outage || p.Role == foreign.Sharer || rejoins(p.Library) || f.doubled+f.errors == 0
	case outage && f.doubled == 0:
		return true // A writer may get errors during an outage.
	case outage:
		// Only a producer that is not idempotent may write a record twice.
		return p.Role == foreign.Producer && p.Option != "idempotent" && !idempotentByDefault(p.Library)
	}
	// kafkajs commits a transaction's offsets without its group's generation, so any rebalance can make it repeat output.
	unfenced := p.Role == foreign.Transformer && rejoins(p.Library)
	impatient := p.Option == "deadline" && f.why == context.DeadlineExceeded.Error() && st.over.Add(f.back).Sub(st.from) > 4*time.Second
	switch {
	case f.doubled != 0 && !unfenced:
		return false // Without an outage, only such an unfenced transformer may write a record twice.
	case f.replaced != 0:
		return false // The application had to replace its producer, which could not go on.
	}
	return f.errors == 0 || unfenced || impatient // A writer with a short deadline may miss it during a long wait.
}

// rejoins reports whether a library's consumers join their group again whenever its coordinator changes.
func rejoins(library string) bool { return library == "kafka-go" || library == "kafkajs" }

// inBrief returns the manual's word for what an application had to deal with.
func inBrief(p part, f fate) string {
	switch {
	case f.hangs:
		return "**hangs**"
	case f.replaced > 0:
		return "new producer"
	case f.errors == 0 && f.doubled > 0 && p.writes():
		return "repeats"
	case f.errors == 0:
		return ""
	case p.Role == foreign.Producer:
		return "writes fail"
	case p.writes():
		return "abort"
	}
	return "consumer error"
}
