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

// whole is the name of the one mirror of a random estate.
const whole = "dc1"

// history is one random estate on its way to the destination.
type history struct {
	*Site
	rnd    *rand.Rand
	apps   []App
	topics []string
	keys   string // further ones of the mirror
	waves  []waves.Wave
	moved  map[string]bool
}

// play moves the estate that a seed stands for, and audits it. For an even seed, Lockstep proposes the waves. For an odd one
// they are random, and so is their order: each switch must then be refused exactly if it would break an application.
// Meanwhile leaders move and instances are killed, and some waves go back if anything mirrors back. With zero_loss, a site may be
// lost before the rest moves.
func play(w *world.World, seed uint64) {
	h := &history{rnd: rand.New(rand.NewPCG(seed, 0)), moved: map[string]bool{}}
	h.invent()
	shape := []world.Shape{world.Alone, world.WithPeer, world.TwoSites, world.TwoSites}[h.rnd.IntN(4)]
	if shape == world.TwoSites && h.rnd.IntN(3) > 0 {
		h.keys = Protected
	}
	w.Logf("seed %d, %s%s: %+v", seed, shape, h.keys, h.apps)
	h.Site = Start(w, Options{Shape: shape, Topics: h.topics, Mirrors: []Mirror{{Name: whole, Keys: WithWaves() + h.keys}}})
	c := h.Crowd(func(string) string { return whole }, h.apps...)
	h.ComesTo("switch --mirror "+whole+" --check", 0, "Ready to switch: yes")
	if seed%2 == 0 {
		h.asProposed()
	} else {
		h.atRandom(c)
	}
	if lost := h.rnd.IntN(3); h.keys != "" && lost < 2 {
		h.Log(h.FailOver([]string{"old", "new"}[lost]))
	} else {
		h.move(whole)
	}
	h.Audit(c)
}

// Protected are the keys that protect all topics and transactions.
const Protected = ", zero_loss: {transactions: true}"

// FailOver loses one of two sites once all is protected, and returns the report.
func (s *Site) FailOver(lost string) string {
	s.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(time.Second) {
		var v verdict.Result
		out, _ := s.Run("status --json")
		require.NoError(s, json.NewDecoder(strings.NewReader(out)).Decode(&struct{ Verdict *verdict.Result }{&v}), out)
		if z := v.ZeroLoss; z != nil && z.Transactions.Protected && !slices.ContainsFunc(z.Topics, func(t zeroloss.TopicProtection) bool { return !t.Protected }) {
			break
		}
		require.True(s, time.Now().Before(end), out)
	}
	s.Lose(lost)
	return s.Says("switch --lost --to "+map[string]string{"old": "new", "new": "old"}[lost], 0, "Switched")
}

// WithWaves returns the keys of a mirror of all topics.
func WithWaves(waves ...string) string {
	return fmt.Sprintf("topics: {include: ['.*']}, waves: [%s]", strings.Join(waves, ", "))
}

// invent makes a few applications. Each reader has an input that gets records, and some write to a shared topic or reply.
func (h *history) invent() {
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

func (h *history) asProposed() {
	h.Says("waves --watch", 0, "are watching")
	time.Sleep(15 * time.Second)
	var got switchover.Proposals
	require.NoError(h, json.Unmarshal([]byte(h.Says("waves --json", 0, "")), &got))
	proposed := got.Mirrors[0].Waves
	require.NotEmpty(h, proposed)
	// Each wave is cut out just before it moves.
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

func (h *history) atRandom(c *Crowd) {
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
		case h.works(name):
			h.move(name)
		default:
			h.Logf("%s is refused", name)
			h.ComesTo(h.line(name), 1, `Refused: client "app`)
		}
	}
	// The manual asks for a restart of the transactional producers whose wave has been away.
	var back []string
	for _, w := range h.waves {
		if moved, ever := h.moved[w.Name]; ever && !moved {
			back = append(back, w.IDs...)
		}
	}
	h.waves = slices.DeleteFunc(h.waves, func(w waves.Wave) bool { return !h.moved[w.Name] })
	c.Restart(back, h.configure)
}

// works reports whether all applications could go on after a wave's switch.
func (h *history) works(name string) bool {
	moved := maps.Clone(h.moved)
	moved[name] = !moved[name]
	gone := func(has func(waves.Wave) bool) bool {
		i := slices.IndexFunc(h.waves, has)
		return i >= 0 && moved[h.waves[i].Name]
	}
	for _, a := range h.apps {
		here := gone(func(w waves.Wave) bool { return slices.Contains(w.IDs, a.ID) })
		for _, topic := range h.topics {
			there := gone(func(w waves.Wave) bool { return slices.Contains(w.Topics, topic) })
			switch {
			case here == there:
				// The application and the topic are on the same cluster.
			case slices.Contains(a.Writes, topic):
				return false // It can't write to a topic on the other cluster.
			case there && slices.Contains(a.Reads, topic):
				return false // A reader may move ahead of its topic, and read the copy. But it can't stay behind.
			}
		}
	}
	return true
}

func (h *history) line(name string) string {
	if h.moved[name] {
		return "switch --back --mirror " + name
	}
	return "switch --mirror " + name
}

// move switches a wave to the other side, after some trouble.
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
	h.Log(h.line(name))
	h.ComesTo(h.line(name), 0, "Switched")
	h.moved[name] = !h.moved[name]
	time.Sleep(time.Duration(h.rnd.IntN(5000)) * time.Millisecond)
}
