package verdict

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// In an installation at two sites, waves can be on both clusters at once. Each direction of mirroring then has its own verdict, for the
// waves that it copies. This file combines the two verdicts.

// KeepMirrors removes the mirrors for which keep returns false, and their troubles.
func (res *Result) KeepMirrors(keep func(mirror string) bool) {
	res.Mirrors = slices.DeleteFunc(res.Mirrors, func(m Mirror) bool { return !keep(m.Name) })
	res.Troubles = slices.DeleteFunc(res.Troubles, func(t problem.Problem) bool { return t.Mirror != "" && !keep(t.Mirror) })
	if len(res.Mirrors) > 0 {
		res.sumUp()
	}
}

// Join merges the result for the opposite direction of mirroring into res.
func (res *Result) Join(other *Result) {
	for _, t := range other.Troubles {
		same := func(own problem.Problem) bool {
			return own.Kind == t.Kind && own.Mirror == t.Mirror && own.Title == t.Title
		}
		if !slices.ContainsFunc(res.Troubles, same) {
			res.Troubles = append(res.Troubles, t)
		}
	}
	sortTroubles(res.Troubles)
	res.Mirrors = slices.SortedFunc(slices.Values(slices.Concat(res.Mirrors, other.Mirrors)), func(a, b Mirror) int {
		return strings.Compare(a.Name, b.Name)
	})
	res.sumUp()
	if i := slices.IndexFunc(res.Troubles, func(t problem.Problem) bool { return t.Blocks }); i >= 0 && res.State == Ready {
		res.State = NotNow
		res.Advice = ""
		res.Command = nil
		res.setHeadline(IsNotReady, headNotReady, res.Troubles[i].Title, Step{Text: mendFirst})
	}
	res.ZeroLoss = res.ZeroLoss.join(other.ZeroLoss)
}

// join merges two reports on zero_loss, either of which may be nil. If both list the same topic, the entry with the worse protection is
// kept. If both holds are lifted, the later end is kept.
func (z *ZeroLoss) join(other *ZeroLoss) *ZeroLoss {
	if z == nil || other == nil {
		return cmp.Or(z, other)
	}
	all := &ZeroLoss{
		Text:         strings.TrimSpace(z.Text + " " + other.Text),
		Topics:       append(z.Topics, other.Topics...),
		Transactions: z.Transactions,
		Acks0:        slices.Concat(z.Acks0, other.Acks0),
		LiftedUntil:  z.LiftedUntil,
	}
	slices.SortFunc(all.Acks0, zeroloss.Acks0Client.Compare)
	all.Acks0 = slices.Compact(all.Acks0)
	if other.LiftedUntil.After(all.LiftedUntil) {
		all.LiftedUntil = other.LiftedUntil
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

// KindUnwritable is the kind of the problem that a topic is still read-only on the cluster to which its clients have moved.
const KindUnwritable = "unwritable"

// Unwritable returns the problem to report for a topic that is still mirrored although its mirror's clients have moved to the destination.
// The topic is read-only for those clients.
//
// If the mirror has no waves, the problem is only a warning, because the topic's producers may be using the source's brokers directly. A
// mirror with waves is assumed to have all its producers behind the fronts, where they are refused. The problem then makes the verdict "not
// ready".
func Unwritable(topic string, c *LedgerCounts, inWaves bool) problem.Problem {
	return problem.Problem{
		Kind: KindUnwritable, Blocks: inWaves, Title: "read-only for the clients that have moved",
		Cause:   "the source got it after the switch, so the destination has only a copy, and refuses its writers",
		Remedy:  "Stop any writer that it has on the source. Then open it on the destination, with all its records.",
		Command: c.Command("failover", "--topic", topic),
	}
}

// describeMirrors lists the names of the mirrors and waves that a verdict is about.
func describeMirrors(some []Mirror) string {
	var mirrors, waves, parts []string
	for _, m := range some {
		if m.WaveOf == "" {
			mirrors = append(mirrors, m.Name)
		} else {
			waves = append(waves, m.Name)
		}
	}
	if len(mirrors) > 0 {
		parts = append(parts, "mirror "+shortList(mirrors))
	}
	if len(waves) > 0 {
		parts = append(parts, "wave "+shortList(waves))
	}
	return strings.Join(parts, "; ")
}
