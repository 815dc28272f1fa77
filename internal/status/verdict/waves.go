package verdict

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// While waves are on both clusters of an installation at two sites, each half judges those whose topics it copies.

// Only leaves out the mirrors for which keep is false.
func (res *Result) Only(keep func(mirror string) bool) {
	res.Mirrors = slices.DeleteFunc(res.Mirrors, func(m Mirror) bool { return !keep(m.Name) })
	res.Troubles = slices.DeleteFunc(res.Troubles, func(t Trouble) bool { return t.Mirror != "" && !keep(t.Mirror) })
	if len(res.Mirrors) > 0 {
		res.sumUp()
	}
}

// Join adds the other half's result.
func (res *Result) Join(other *Result) {
	for _, t := range other.Troubles {
		same := func(own Trouble) bool { return own.Kind == t.Kind && own.Mirror == t.Mirror && own.Title == t.Title }
		if !slices.ContainsFunc(res.Troubles, same) {
			res.Troubles = append(res.Troubles, t)
		}
	}
	sortTroubles(res.Troubles)
	res.Mirrors = slices.SortedFunc(slices.Values(slices.Concat(res.Mirrors, other.Mirrors)), func(a, b Mirror) int {
		return strings.Compare(a.Name, b.Name)
	})
	res.sumUp()
	if i := slices.IndexFunc(res.Troubles, func(t Trouble) bool { return t.Blocks }); i >= 0 && res.State == Ready {
		res.State = NotNow
		res.Advice = ""
		res.Command = nil
		res.say(IsNotReady, headNotReady, res.Troubles[i].Title, Step{Text: mendFirst})
	}
	res.ZeroLoss = res.ZeroLoss.join(other.ZeroLoss)
}

// join accepts nil. Where both have a topic, the worse word counts.
func (z *ZeroLoss) join(other *ZeroLoss) *ZeroLoss {
	if z == nil || other == nil {
		return cmp.Or(z, other)
	}
	all := &ZeroLoss{
		Text:         strings.TrimSpace(z.Text + " " + other.Text),
		Topics:       append(z.Topics, other.Topics...),
		Transactions: z.Transactions,
	}
	slices.SortFunc(all.Topics, func(a, b zeroloss.TopicProtection) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(b.Cause, a.Cause))
	})
	all.Topics = slices.CompactFunc(all.Topics, func(a, b zeroloss.TopicProtection) bool { return a.Name == b.Name })
	if t := other.Transactions; t != nil && !t.Protected {
		all.Transactions = t
	}
	return all
}

// KindUnwritable is the kind of [Unwritable].
const KindUnwritable = "unwritable"

// Unwritable describes a topic that is still copied although its mirror's clients have moved. In a move in waves all writers
// come through the fronts, so that is serious. Otherwise they may be using the source's brokers.
func Unwritable(topic string, c *Census, inWaves bool) Trouble {
	return Trouble{
		Kind: KindUnwritable, Blocks: inWaves, Title: "read-only for the clients that have moved",
		Cause:   "the source got it after the switch, so the destination has only a copy, and refuses its writers",
		Remedy:  "Stop any writer that it has on the source. Then open it on the destination, with all its records.",
		Command: c.Run("failover", "--topic", topic),
	}
}

// named says which of the mirrors and waves a verdict is about.
func named(some []Mirror) string {
	var mirrors, waves, parts []string
	for _, m := range some {
		if m.WaveOf == "" {
			mirrors = append(mirrors, m.Name)
		} else {
			waves = append(waves, m.Name)
		}
	}
	if len(mirrors) > 0 {
		parts = append(parts, "mirror "+listed(mirrors))
	}
	if len(waves) > 0 {
		parts = append(parts, "wave "+listed(waves))
	}
	return strings.Join(parts, "; ")
}
