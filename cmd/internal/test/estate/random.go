package estate

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// mainMirror is the name of the only mirror in a random history.
const mainMirror = "dc1"

// history is the state of one random test run, in which generated applications move to the destination in waves. It holds the installation,
// the applications, the waves, and which waves have moved.
type history struct {
	*Deployment
	rnd    *rand.Rand
	apps   []App
	topics []string
	keys   string // further keys of the mirror's configuration
	waves  []waves.Wave
	moved  map[string]bool
}

// play generates applications from a seed, moves them to the destination, and audits their records.
//
// For an even seed, Lockstep proposes the waves. For an odd seed, the waves and their order are random, and each switch must be refused
// exactly if it would break an application.
//
// Meanwhile partition leaders move and instances are killed. Some waves move back, if the installation mirrors in both directions. With
// zero_loss, a site may be lost before the remaining applications move.
func play(w *world.World, seed uint64) {
	h := &history{rnd: rand.New(rand.NewPCG(seed, 0)), moved: map[string]bool{}}
	h.generateApps()
	shape := []world.Shape{world.Alone, world.WithPeer, world.TwoSites, world.TwoSites}[h.rnd.IntN(4)]
	if shape == world.TwoSites && h.rnd.IntN(3) > 0 {
		h.keys = Protected
	}
	w.Logf("seed %d, %s%s: %+v", seed, shape, h.keys, h.apps)
	h.Deployment = Start(w, Options{Shape: shape, Topics: h.topics, Mirrors: []Mirror{{Name: mainMirror, Keys: WithWaves() + h.keys}}})
	c := h.StartWorkload(func(string) string { return mainMirror }, h.apps...)
	h.ExpectEventually("switch --mirror "+mainMirror+" --check", 0, "Ready to switch: yes")
	if seed%2 == 0 {
		h.moveProposedWaves()
	} else {
		h.moveRandomWaves(c)
	}
	if lost := h.rnd.IntN(3); h.keys != "" && lost < 2 {
		h.Log(h.FailOver([]string{"old", "new"}[lost]))
	} else {
		h.move(mainMirror)
	}
	h.Audit(c)
}

// Protected is the part of a mirror's configuration that makes zero_loss protect all topics and transactions.
const Protected = ", zero_loss: {transactions: true}"

// FailOver waits until zero_loss protects all topics and transactions, and takes down the site named lost. It then runs `switch --lost` to
// the other site, and returns the switch's report.
func (s *Deployment) FailOver(lost string) string {
	s.Helper()
	for end := time.Now().Add(waitLimit); ; time.Sleep(time.Second) {
		var v verdict.Result
		out, _ := s.Run("status --json")
		require.NoError(s, json.NewDecoder(strings.NewReader(out)).Decode(&struct{ Verdict *verdict.Result }{&v}), out)
		if z := v.ZeroLoss; z != nil && z.Transactions.Protected && !slices.ContainsFunc(z.Topics, func(t zeroloss.TopicProtection) bool { return !t.Protected }) {
			break
		}
		require.True(s, time.Now().Before(end), out)
	}
	s.Lose(lost)
	return s.Expect("switch --lost --to "+map[string]string{"old": "new", "new": "old"}[lost], 0, "Switched")
}

// WithWaves returns the configuration keys of a mirror that copies all topics and has the given waves.
func WithWaves(waves ...string) string {
	return fmt.Sprintf("topics: {include: ['.*']}, waves: [%s]", strings.Join(waves, ", "))
}

// generateApps creates a few random applications. An application reads only topics that get records. Some applications also write to
// another application's topic, which may be one of their own inputs.
func (h *history) generateApps() {
	pick := func() string { return h.topics[h.rnd.IntN(len(h.topics))] }
	for i := range 3 + h.rnd.IntN(4) {
		a := App{ID: fmt.Sprintf("app%c", 'A'+i)}
		if i > 0 && h.rnd.IntN(5) > 0 {
			a.Reads = slices.Compact([]string{pick(), pick()})
		}
		if len(a.Reads) == 0 || h.rnd.IntN(3) > 0 {
			a.Writes = []string{"of-" + a.ID}
			if i > 0 && h.rnd.IntN(5) == 0 {
				a.Writes = append(a.Writes, pick())
			}
			h.topics = append(h.topics, a.Writes[0])
		}
		a.Shares = len(a.Writes) == 0 && h.rnd.IntN(3) == 0
		h.apps = append(h.apps, a)
	}
}

func (h *history) configure() {
	var entries []string
	for _, w := range h.waves {
		entry, err := json.Marshal(map[string]any{
			"name":    w.Name,
			"clients": map[string]any{"ids": w.IDs},
			"topics":  w.Topics,
			"groups":  w.Groups,
		})
		require.NoError(h, err)
		entries = append(entries, string(entry))
	}
	h.Logf("the waves are %v", entries)
	h.Mirrors[0].Keys = WithWaves(entries...) + h.keys
	h.Configure()
	time.Sleep(8 * time.Second)
}

func (h *history) moveProposedWaves() {
	h.Expect("waves --watch", 0, "are watching")
	time.Sleep(15 * time.Second)
	var got switchover.Proposals
	require.NoError(h, json.Unmarshal([]byte(h.Expect("waves --json", 0, "")), &got))
	proposed := got.Mirrors[0].Waves
	require.NotEmpty(h, proposed)
	// Each wave is added to the configuration just before it moves.
	for _, p := range proposed[:max(len(proposed)-h.rnd.IntN(3), 1)] {
		h.waves = append(h.waves, p.Wave())
		h.configure()
		h.move(p.Name)
		if h.Shape != world.Alone && h.rnd.IntN(3) == 0 {
			h.move(p.Name)
			h.move(p.Name)
		}
	}
}

func (h *history) moveRandomWaves(c *Workload) {
	h.waves = make([]waves.Wave, 2+h.rnd.IntN(2))
	for _, a := range h.apps {
		w := &h.waves[h.rnd.IntN(len(h.waves))]
		w.IDs, w.Topics = append(w.IDs, a.ID), append(w.Topics, a.Writes...)
	}
	h.waves = slices.DeleteFunc(h.waves, func(w waves.Wave) bool { return len(w.IDs) == 0 })
	for i := range h.waves {
		h.waves[i].Name = fmt.Sprint("wave", i)
	}
	h.configure()
	time.Sleep(10 * time.Second)
	for range 6 {
		name := h.waves[h.rnd.IntN(len(h.waves))].Name
		switch {
		case h.moved[name] && h.Shape == world.Alone:
		case h.canSwitch(name):
			h.move(name)
		default:
			h.Logf("%s is refused", name)
			h.ExpectEventually(h.switchCommand(name), 1, `Refused: client "app`)
		}
	}
	// The manual requires a restart of the transactional producers whose wave has moved and then moved back.
	var back []string
	for _, w := range h.waves {
		if moved, ever := h.moved[w.Name]; ever && !moved {
			back = append(back, w.IDs...)
		}
	}
	h.waves = slices.DeleteFunc(h.waves, func(w waves.Wave) bool { return !h.moved[w.Name] })
	c.Restart(back, h.configure)
}

// canSwitch reports whether all applications could keep working if the named wave were switched.
func (h *history) canSwitch(name string) bool {
	moved := maps.Clone(h.moved)
	moved[name] = !moved[name]
	hasMoved := func(has func(waves.Wave) bool) bool {
		i := slices.IndexFunc(h.waves, has)
		return i >= 0 && moved[h.waves[i].Name]
	}
	for _, a := range h.apps {
		appMoved := hasMoved(func(w waves.Wave) bool { return slices.Contains(w.IDs, a.ID) })
		for _, topic := range h.topics {
			topicMoved := hasMoved(func(w waves.Wave) bool { return slices.Contains(w.Topics, topic) })
			switch {
			case appMoved == topicMoved:
				// The application and the topic are on the same cluster.
			case slices.Contains(a.Writes, topic):
				return false // The application can't write to a topic on the other cluster.
			case topicMoved && slices.Contains(a.Reads, topic):
				return false // A consumer may move before its topic and read the copy, but it can't stay behind when its topic moves.
			}
		}
	}
	return true
}

func (h *history) switchCommand(name string) string {
	if h.moved[name] {
		return "switch --back --mirror " + name
	}
	return "switch --mirror " + name
}

// move switches a wave to the other cluster. Before the switch, move may shuffle the partition leaders or kill an instance.
func (h *history) move(name string) {
	switch h.rnd.IntN(6) {
	case 0:
		h.Log("the source elects")
		h.Source.ShufflePartitionLeaders()
	case 1:
		h.Log("the destination elects")
		h.Destination.ShufflePartitionLeaders()
	case 2:
		h.Log("an instance is killed")
		h.Kill(1)
		h.Serve(1)
	}
	time.Sleep(time.Duration(h.rnd.IntN(3000)) * time.Millisecond)
	h.Log(h.switchCommand(name))
	h.ExpectEventually(h.switchCommand(name), 0, "Switched")
	h.moved[name] = !h.moved[name]
	time.Sleep(time.Duration(h.rnd.IntN(5000)) * time.Millisecond)
}
