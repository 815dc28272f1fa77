package diverged

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
)

// Every committed record that a cluster still stores is visible or diverged, never both. It is neither only if the history
// that counts has deleted it. TestLateOrHere says the same of the records that only the source stores.
func TestH21VisibleOrDiverged(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		w := newWorld(t, rapid.Bool().Draw(t, "compacted"), rapid.Bool().Draw(t, "source"))
		for range 60 {
			w.act(t)
			w.check()
		}
	})
}

// act takes one random step.
func (w *world) act(t *rapid.T) {
	keys := func() []string {
		return rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c"}), 1, 3).Draw(t, "keys")
	}
	producer := func() int64 { return rapid.Int64Range(1, 2).Draw(t, "producer") }
	// boundary draws the end of a batch, mostly of a recent one.
	boundary := func(least int64) int64 {
		var all []int64
		for i := len(w.history) - 1; i >= 0 && w.history[i].end() > least; i-- {
			all = append(all, w.history[i].end())
		}
		return rapid.SampledFrom(append(all, least)).Draw(t, "offset")
	}
	type act struct {
		name string
		when bool
		do   func()
	}
	stopped, rebuilding := w.stopped(), w.book.Shadow != nil
	mirroring := !stopped && !rebuilding
	acts := map[string]func(){}
	var names []string
	for _, a := range []act{
		{"write", true, func() { w.write(keys()...) }},
		{"mirror", !stopped, func() { w.mirror(rapid.IntRange(1, 8).Draw(t, "batches")) }},
		{"write in a transaction", true, func() { w.writeIn(producer(), keys()...) }},
		{"commit", stopped, func() { w.endTransaction(producer(), true) }},
		{"clean the source", !stopped && w.compacted, w.cleanSource},
		{"fail back", stopped, func() { w.failback(boundary(max(w.book.Log.Open().VStart, w.start))) }},
		{"catch up", !stopped, func() { w.mirror(len(w.history) + 1) }},
		{"abort", stopped, func() { w.endTransaction(producer(), false) }},
		{"elect", true, w.elect},
		{"fail over", mirroring, func() { w.failover(rapid.Bool().Draw(t, "level")) }},
		{"lose the source's tail", mirroring, func() { w.loseTail(boundary(w.start)) }},
		{"give a write up", mirroring, w.giveUp},
		{"land late", !rebuilding, w.landLate},
		{"rebuild", mirroring && w.compacted, func() { w.cutTo(w.position); w.rebuild() }},
		{"trim the source", mirroring, func() { w.trimSource(boundary(w.start)) }},
		{"trim", !rebuilding, w.trim},
		{
			"clean", !rebuilding && w.compacted && len(w.phys.All) > 0, func() {
				w.clean(rapid.IntRange(0, len(w.phys.All)-1).Draw(t, "batch"))
			},
		},
		{"bypass", !stopped, w.bypass},
		{"discard", stopped, w.discard},
	} {
		if a.when {
			names, acts[a.name] = append(names, a.name), a.do
		}
	}
	acts[rapid.SampledFrom(names).Draw(t, "act")]()
}

// places returns "offset(epoch)" of each diverged record, after the check of the rule.
func (w *world) places() (all []string) {
	w.check()
	for _, r := range w.diverged() {
		all = append(all, fmt.Sprintf("%d(%d)", r.Offset, r.Epoch))
	}
	return all
}

func TestWhatDiverges(t *testing.T) {
	const plain, compacted = false, true
	for name, c := range map[string]struct {
		compacted bool
		story     func(w *world)
		want      []string
	}{
		"the other side goes on with a hole": {plain, func(w *world) {
			w.write("a", "b")
			w.failback(1)
			w.end += 5
			w.write("c")
		}, []string{"1(0)", "2(0)"}},
		"the cleaner has made that hole": {compacted, func(w *world) {
			w.write("a", "b")
			w.failback(1)
			w.write("c", "c", "c")
			w.write("c")
			w.cleanSource()
		}, []string{"1(0)", "2(0)"}},
		"a transaction was left out, and committed": {compacted, func(w *world) {
			w.writeIn(1, "a")
			w.write("b")
			w.endTransaction(1, true)
			w.failback(3)
			w.write("c")
		}, []string{"1(0)"}},
		"an unrelated log has the same offsets and epochs": {plain, func(w *world) {
			w.discard()
			w.write("first")
		}, []string{"0(0)"}},
		"retention and a rebuild have removed all signs of the old log": {compacted, func(w *world) {
			w.write("a")
			w.write("b")
			w.trim()
			w.failback(2)
		}, []string{"2(0)"}},
		"an empty native span was levelled": {plain, func(w *world) {
			w.write("a")
			w.failback(1)
			w.failover(true)
		}, []string{"1(0)"}},
		"a native span was cut as a whole, right after another": {plain, func(w *world) {
			w.failback(1)
			w.failover(false)
			w.write("a")
			w.failback(1)
		}, []string{"1(1000)"}},
		"shared records that the other side has cleaned don't count": {compacted, func(w *world) {
			w.writeIn(1, "a")
			w.endTransaction(1, true)
			w.write("cut")
			w.failback(3)
			w.write("first", "a")
			w.cleanSource()
		}, []string{"3(0)"}},
		"nor do those that it has deleted": {plain, func(w *world) {
			w.write("cut")
			w.failback(1)
			w.write("a", "b")
			w.trimSource(3)
		}, []string{"1(0)"}},
		"nor after a second failback": {compacted, func(w *world) {
			w.failback(1)
			w.write("a")
			w.elect()
			w.write("b")
			w.mirror(2)
			w.failover(false)
			w.write("c")
			w.write("cut")
			w.failback(4)
			w.write("first", "a", "b", "c")
			w.cleanSource()
		}, []string{"4(1000)"}},
		"nor the cleaned end of an epoch": {compacted, func(w *world) {
			w.failback(1)
			w.write("a")
			w.elect()
			w.write("a")
			w.mirror(2)
			w.cleanSource()
			w.cutTo(w.position)
			w.rebuild()
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, c.compacted, true)
			w.write("first")
			c.story(w)
			if !w.stopped() {
				w.mirror(len(w.history) + 1)
			}
			require.Equal(t, c.want, w.places())
		})
	}
}

func TestExportNamesProducersAndTransactions(t *testing.T) {
	w := newWorld(t, false, true)
	w.write("a")
	w.writeIn(7, "a", "b")
	w.write("c")
	w.endTransaction(7, true)
	w.failback(1)
	var got []*writeback.Producer
	for _, r := range w.diverged() {
		got = append(got, r.Producer)
	}
	require.Equal(t, []*writeback.Producer{{ID: 7, Commit: 4}, {ID: 7, Sequence: 1, Commit: 4}, nil}, got)
}
