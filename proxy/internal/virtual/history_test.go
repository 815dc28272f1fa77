package virtual

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// readBatches takes a partition's response apart; every batch must be as on the source: right CRC, no stamp.
func readBatches(t require.TestingT, records []byte) (out []proxytest.VisibleRecord, next int64) {
	next = -1
	for len(records) > 0 {
		b, rest, err := protocol.NextBatch(records)
		require.NoError(t, err)
		require.True(t, b.CheckCRC())
		if !b.IsTransactional() { // those are from clients here
			require.EqualValues(t, -1, b.ProducerID())
			require.EqualValues(t, -1, b.ProducerEpoch())
			require.EqualValues(t, -1, b.BaseSequence())
		}
		records = rest
		if b.IsControl() {
			next = b.NextOffset()
			continue
		}
		require.NoError(t, protocol.Records(b, func(r protocol.RecordView) bool {
			out = append(out, proxytest.VisibleRecord{
				V:     b.BaseOffset() + int64(r.OffsetDelta),
				Epoch: b.PartitionLeaderEpoch(),
				Time:  b.Timestamp(r),
				Value: string(r.Value),
				Batch: b.BaseOffset(),
				End:   b.NextOffset(),
			})
			return true
		}))
		require.GreaterOrEqual(t, b.BaseOffset(), next)
		next = b.NextOffset()
	}
	return out, next
}

// drawHistory makes a random one.
func drawHistory(t *rapid.T, part *proxytest.Partition) *proxytest.History {
	h := proxytest.NewHistory(t, part)
	for range rapid.IntRange(0, 30).Draw(t, "steps") {
		drawStep(t, h)
	}
	require.NoError(t, h.Log.Validate())
	return h
}

// drawStep is one random step of its owner, of clients or of the destination.
func drawStep(t *rapid.T, h *proxytest.History) {
	h.Time += rapid.Int64Range(-50, 100).Draw(t, "dt")
	if h.Native {
		drawNative(t, h)
		return
	}
	switch op := rapid.IntRange(0, 13).Draw(t, "op"); op {
	case 0, 1, 2, 3:
		h.Append(rapid.IntRange(1, 4).Draw(t, "n"), rapid.SampledFrom([]int64{0, 0, 0, 1, 3, 300}).Draw(t, "hole"))
	case 4:
		last := rapid.Int32Range(1, 9).Draw(t, "last")
		deltas := []int32{}
		for d := range last + 1 {
			if rapid.Bool().Draw(t, "kept") {
				deltas = append(deltas, d)
			}
		}
		if len(deltas) == 0 {
			deltas = append(deltas, last/2)
		}
		if len(deltas) == int(last)+1 {
			deltas = deltas[1:]
		}
		h.AppendHoles(rapid.Int64Range(0, 3).Draw(t, "hole"), last, deltas...)
	case 5, 6:
		h.WriteDirectly(rapid.IntRange(1, 6).Draw(t, "n"))
	case 7:
		if h.Gen() > 1 {
			h.LandDelayed(rapid.Int16Range(1, h.Gen()-1).Draw(t, "gen"), rapid.IntRange(1, 4).Draw(t, "n"))
		}
		if len(h.Sent) > 0 {
			h.LandDuplicate(rapid.IntRange(0, len(h.Sent)-1).Draw(t, "again"))
		}
	case 8:
		h.TakeOver()
	case 9:
		h.Elect()
	case 10:
		h.SourceEpoch += rapid.Int32Range(1, 2).Draw(t, "epochs")
		h.Truncate(rapid.SampledFrom(h.TruncationPoints()).Draw(t, "cut"))
	case 11:
		h.SourceEpoch++
	case 12:
		h.Lose(rapid.IntRange(1, 5).Draw(t, "lost"))
	case 13:
		stop := h.FailOver
		if rapid.IntRange(0, 2).Draw(t, "release") == 2 {
			stop = h.FailOverLegacy
		}
		stop(rapid.Int64Range(0, 2).Draw(t, "tail"), rapid.Int32Range(1, 1000).Draw(t, "bump"))
	}
}

// TestFetchShowsExactlyTheVisibleRecords: whatever lies in the physical log, a client that fetches from anywhere gets the visible records
// from there on, in order, each once, never anything else, and its reading ends.
func TestFetchShowsExactlyTheVisibleRecords(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		h := drawHistory(rt, b.Broker.Part("m", 0))
		if rapid.Bool().Draw(rt, "retention") && len(h.Part.Batches) > 0 {
			h.DeleteBelow(h.Part.Batches[rapid.IntRange(0, len(h.Part.Batches)-1).Draw(rt, "from")].BaseOffset())
		} else if !h.Native && rapid.Bool().Draw(rt, "gap") {
			h.LandAfterGap()
		}
		lp := b.Mirror("m", 0, h.Log)
		id := b.SetTopicID("m", 1)
		knows := rapid.IntRange(0, 2).Draw(rt, "knows")
		if h.Native {
			knows = min(knows, 1)
		}
		if len(h.Visible) == 0 && h.Part.Start > 0 {
			knows = max(knows, 1) // only a checkpoint keeps the end of an emptied log
		}
		switch knows {
		case 1:
			lp.Checkpoint = h.Checkpoint()
		case 2:
			lp.Live.Publish(ledger.Tail{
				VEnd:      h.VEnd,
				Position:  h.VEnd,
				PEnd:      max(h.PEnd, h.Log.Open().PStart),
				EverShown: h.VEnd,
				Gen:       h.Log.Open().Gen,
			})
		}
		seed := rapid.Uint64().Draw(rt, "seed")
		rnd := rand.New(rand.NewPCG(seed, 1))
		for range 3 {
			start, end := h.Start(), h.VEnd
			if start > end {
				start = end
			}
			at := start + rnd.Int64N(end-start+1)
			readAll(rt, b, h, id, at, rnd)
		}
	})
}

// readAll reads from virtual offset at to the end.
func readAll(t *rapid.T, b *bench, h *proxytest.History, id [16]byte, at int64, rnd *rand.Rand) {
	readSome(t, b, h, id, at, rnd, 1<<30)
}

// readSome is readAll for at most so many responses; it returns the position reached.
func readSome(t *rapid.T, b *bench, h *proxytest.History, id [16]byte, at int64, rnd *rand.Rand, answers int) int64 {
	rc := rnd.IntN(3) == 0
	var want, got []proxytest.VisibleRecord
	for _, r := range h.Visible {
		if r.V >= at && (!rc || !r.Aborted) {
			r.P, r.Aborted = 0, false
			want = append(want, r)
		}
	}
	version := []int16{4, 6, 7, 11, 12, 13, 18}[rnd.IntN(7)]
	sessions := version >= 7 && rnd.IntN(2) == 0
	var session int32
	var epoch int32
	pos, idle := at, 0
	for rounds := 0; idle < 2 && rounds < answers; rounds++ {
		require.Less(t, rounds, 3*len(h.Part.Batches)+20, "no end: at %d of %d", pos, h.VEnd)
		q := proxytest.FetchOne(version, "m", id, pos, int32(1+rnd.IntN(600)))
		if sessions {
			q.SessionID, q.SessionEpoch = session, epoch
			if session != 0 && rnd.IntN(3) == 0 && idle > 0 {
				q.Topics = nil // nothing changed
			}
		}
		if rc {
			q.IsolationLevel = 1
		}
		r := b.run(q)
		require.False(t, r.forwarded)
		require.NoError(t, r.err)
		resp := q.ResponseKind().(*kmsg.FetchResponse)
		require.NoError(t, resp.ReadFrom(r.body))
		require.Zero(t, resp.ErrorCode)
		if sessions {
			session, epoch = resp.SessionID, nextSessionEpoch(epoch)
			require.NotZero(t, session)
		}
		idle++
		for _, rt := range resp.Topics {
			for _, p := range rt.Partitions {
				require.Zero(t, p.ErrorCode, "at %d", pos)
				require.LessOrEqual(t, p.HighWatermark, h.VEnd)
				require.Equal(t, p.HighWatermark, p.LastStableOffset)
				if version >= 5 {
					require.Equal(t, h.Start(), p.LogStartOffset)
				}
				recs, next := readBatches(t, p.RecordBatches)
				if next < 0 {
					continue
				}
				if rc {
					recs = committed(t, recs, p)
				}
				require.Greater(t, next, pos, "no progress")
				require.GreaterOrEqual(t, p.HighWatermark, next)
				for _, r := range recs {
					if r.V >= pos {
						got = append(got, r)
					}
				}
				pos, idle = next, 0
			}
		}
	}
	if idle < 2 {
		require.LessOrEqual(t, len(got), len(want))
		want = append([]proxytest.VisibleRecord{}, want...)
		require.Equal(t, want[:len(got)], append([]proxytest.VisibleRecord{}, got...), "from %d", at)
		return pos
	}
	require.Equal(t, want, got, "from %d", at)
	if len(want) > 0 && !h.Native {
		require.GreaterOrEqual(t, pos, want[len(want)-1].End)
	}
	return pos
}
