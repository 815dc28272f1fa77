package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// UL-05: a destination without leader epochs can't hold a mirror: a tail that it
// has lost and grown again would look like the one that was written. Nothing is
// written there, and the text says so. (Readers' epochs never come from there: they
// are the source's, in the stamps.)
func TestUL05DestinationWithoutEpochs(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.tuning.RetryAttempts = 1 << 20
		r.dst.with("t", 0, func(l *fakeLog) { l.epoch = -1 })
		r.write(0, rawBatch{base: 0, n: 2, epoch: 3})
		r.start()
		r.failedWith(0, "tells no leader epochs")
		r.dst.with("t", 0, func(l *fakeLog) {
			require.Empty(t, l.batches)
			l.epoch = 0 // its brokers were upgraded
		})
		r.meta()
		r.reached(0, 2)
		r.same(0)
		require.EqualValues(t, 3, r.view(0)[0].PartitionLeaderEpoch())
	})
}

// F4c: the destination loses its tail into a closed native span, and somebody
// writes there past the proxy. By its place that is a record of the span; by its
// leader epoch it is not.
func TestF4cWriteIntoAClosedNativeSpan(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(1)
		b.write(1)
		b.show()
		a.mirrors(b)
		a.shows("0(0) 1(1) 2(2) 3(2)")
		a.stopped()
		b.mirrors(a)
		b.want(epoch.StateMirroring)
		b.shows("0(0) 1(1) 2(2) 3(2)")
		want := b.content()
		closed := b.part().Log.Spans[len(b.part().Log.Spans)-2]
		require.Equal(t, epoch.Native, closed.Kind)
		b.stop()
		b.phys.with("t", 0, func(l *fakeLog) {
			l.truncate(closed.PStart + 1) // v2 is left
			l.epoch++
			require.Equal(t, closed.PStart+1, l.end())
			l.append(rawBatch{base: l.end(), n: 1, epoch: l.epoch, maxTS: 77}.bytes())
		})
		require.Equal(t, "0(0) 1(1) 2(2)", b.dump(), "as readers see it before anybody has looked")
		b.run()
		b.shows("0(0) 1(1) 2(2) 3(2)")
		require.Equal(t, want, b.content())
		require.NoError(t, b.part().Log.Validate())
	})
}

// F7: what was written here before, 0(0), is shown under its own epoch, however far
// the epoch shown rises for what is mirrored behind it.
func TestF7OldNativeRecordsKeepTheirEpoch(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(1)
		b.mirrors(a)
		b.shows("0(0)")
		b.stopped()
		b.write(1)
		b.show()
		a.mirrors(b)
		a.shows("0(0) 1(1)")
		for range 9 {
			b.elect()
		}
		b.write(1)
		b.show()
		a.meta()
		a.shows("0(0) 1(1) 2(10)")
		require.GreaterOrEqual(t, a.part().Log.Bump, int32(10), "this cluster has had no election")
		require.Equal(t, epoch.Span{Kind: epoch.Native, PEnd: a.part().Log.Spans[0].PEnd}, a.part().Log.Spans[0], "bump 0, for its life")
	})
}

// H5: the destination loses its tail below the start of a generation that a truncation has opened. The next generation begins there too,
// and must replace the earlier one. Otherwise the truncated records between the two would become visible again.
func TestH5EndBelowAnOlderSpan(t *testing.T) {
	t.Parallel()
	for _, owner := range []string{"the same", "another"} {
		t.Run(owner, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := newSite(t, "A"), newSite(t, "B")
				b.unclean.Store(true)
				for range 8 {
					a.write(1)
				}
				b.mirrors(a)
				b.shows(offsets(0, 8, 0))
				uncleanElection(a, 4, 2)
				a.write(1)
				a.write(1)
				b.meta()
				b.shows(offsets(0, 4, 0) + " " + offsets(4, 6, 2))
				cut := *b.part().Log.Open()
				require.EqualValues(t, 4, cut.VStart)
				require.EqualValues(t, 8, cut.PStart)
				if owner == "another" {
					b.stop()
				}
				b.phys.with("t", 0, func(l *fakeLog) { l.truncate(6); l.epoch++ })
				if owner == "another" {
					b.run()
				}
				b.meta()
				eventually(t, "another generation", func() bool { return b.part().Log.Open().Gen != cut.Gen })
				b.shows(offsets(0, 4, 0) + " " + offsets(4, 6, 2))
				require.Equal(t, a.content(), b.content())
				l := b.part().Log
				require.NoError(t, l.Validate())
				require.EqualValues(t, 6, l.Open().PStart)
				for _, s := range l.Spans {
					require.NotEqual(t, cut.Gen, s.Gen, "it is gone with the log behind it")
				}
			})
		})
	}
}

// M25: the epochs of a log that no Lockstep has ever looked after: they can't be
// listed, but asked for one by one.
func TestM25ChainOfAnOldSource(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		for _, n := range []int{2, 0, 3, 0, 0, 1, 0} { // batches under each leader epoch
			for range n {
				a.write(1)
			}
			a.elect()
		}
		a.phys.with("t", 0, func(l *fakeLog) { l.start = 1; l.batches = l.batches[1:]; l.chain = l.chain.AdvanceStart(1) })
		b.mirrors(a)
		want := "1(0) 2(2) 3(2) 4(2) 5(5)"
		b.shows(want)
		b.stopped()
		b.write(1)
		b.show()
		a.write(2) // 6(7) 7(7), never mirrored
		a.mirrors(b)
		a.shows(want + " 6(" + itoa(b.shownEpoch()) + ")")
		require.Equal(t, b.content(), a.content())
		a.neverWas(epoch.StateULERecovery)
		var adopted *ledger.PartitionState
		for _, r := range a.store.written() {
			if o := r.Log.Open(); adopted == nil && o != nil {
				adopted = r
			}
		}
		require.Equal(t, epoch.Native, adopted.Log.Open().Kind)
		// Epoch 7 began with the truncated records. The leader epoch history of the continuing log has the shared epochs.
		require.Equal(t, epoch.Chain{
			{Epoch: 0, Start: 1},
			{Epoch: 2, Start: 2},
			{Epoch: 5, Start: 5},
			{Epoch: 7, Start: 6},
		}, adopted.Log.Chain)
		require.Equal(t, epoch.Chain{
			{Epoch: 0, Start: 1},
			{Epoch: 2, Start: 2},
			{Epoch: 5, Start: 5},
			{Epoch: b.shownEpoch(), Start: 6},
		}, a.part().Log.Chain)
	})
}
