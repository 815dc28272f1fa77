package virtual

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// follower is a consumer with epochs, as Java's: it fetches with the leader
// epoch that metadata shows and the epoch of its last record, truncates where
// it is told to, and remembers what it has.
type follower struct {
	b       *bench
	t       *rapid.T
	has     []proxytest.VisibleRecord
	pos     int64
	current int32
	last    int32
	session int32
	epoch   int32
	// inHole has the records that were lost where the log got a hole. See told.
	inHole map[proxytest.VisibleRecord]bool

	// old: Fetch below v12. The position is validated by OffsetForLeaderEpoch
	// whenever the leader epoch in metadata rises.
	old      bool
	validate bool
}

func (c *follower) refresh(h *proxytest.History) {
	now := c.b.h.shownEpoch("m", [16]byte{}, 0, h.Part.Epoch)
	if !c.validate {
		// An old consumer validates when the leader epoch has risen, if it has a record whose epoch it can ask about.
		c.validate = c.old && c.last >= 0 && now > c.current
	}
	c.current = now
}

// truncate does what a broker's (epoch, end) asks for.
func (c *follower) truncate(e int32, end int64) {
	require.LessOrEqual(c.t, e, c.last)
	c.pos, c.last = min(c.pos, end), e
	c.has = slices.DeleteFunc(c.has, func(r proxytest.VisibleRecord) bool { return r.V >= c.pos })
}

// validated asks where the epoch of the last record ends.
func (c *follower) validated(h *proxytest.History) {
	a := epochEnd(c.b, 4, c.last, c.current)
	switch a.ErrorCode {
	case 0:
	case kerr.FencedLeaderEpoch.Code, kerr.UnknownLeaderEpoch.Code, retryLater:
		c.refresh(h)
		return
	default:
		require.FailNow(c.t, "unexpected", "%v", kerr.ErrorForCode(a.ErrorCode))
	}
	require.GreaterOrEqual(c.t, a.EndOffset, int64(0), "at %d, epoch %d: truncation that nobody can place", c.pos, c.last)
	c.validate = false
	if a.EndOffset < c.pos || a.LeaderEpoch < c.last {
		c.truncate(a.LeaderEpoch, a.EndOffset)
	}
}

// step fetches once. branches are the sets of visible records that the ledger has, or had since the view last read it.
func (c *follower) step(h *proxytest.History, branches [][]proxytest.VisibleRecord, maxBytes int32) {
	if c.validate {
		c.validated(h)
		return
	}
	version := int16(12)
	if c.old {
		version = 11
	}
	q := proxytest.FetchOne(version, "m", [16]byte{}, c.pos, maxBytes)
	q.MaxWaitMillis = 0
	q.SessionID, q.SessionEpoch = c.session, c.epoch
	p := &q.Topics[0].Partitions[0]
	p.CurrentLeaderEpoch, p.LastFetchedEpoch = c.current, c.last
	r := c.b.run(q)
	require.False(c.t, r.forwarded)
	require.NoError(c.t, r.err)
	resp := q.ResponseKind().(*kmsg.FetchResponse)
	require.NoError(c.t, resp.ReadFrom(r.body))
	require.Zero(c.t, resp.ErrorCode)
	c.session, c.epoch = resp.SessionID, nextSessionEpoch(c.epoch)
	if len(resp.Topics) == 0 {
		return
	}
	a := resp.Topics[0].Partitions[0]
	switch a.ErrorCode {
	case 0:
	case kerr.FencedLeaderEpoch.Code, kerr.UnknownLeaderEpoch.Code, retryLater:
		c.refresh(h)
		return
	default:
		require.FailNow(c.t, "unexpected", "%v at %d, epoch %d", kerr.ErrorForCode(a.ErrorCode), c.pos, c.last)
	}
	if d := a.DivergingEpoch; d.EndOffset >= 0 {
		require.Empty(c.t, a.RecordBatches)
		c.truncate(d.Epoch, d.EndOffset)
		return
	}
	recs, next := readBatches(c.t, a.RecordBatches)
	var got []proxytest.VisibleRecord
	for _, r := range recs {
		if r.V >= c.pos {
			got = append(got, r)
		}
	}
	ok := len(got) == 0
	for _, live := range branches {
		i := 0
		for i < len(live) && live[i].V < c.pos {
			i++
		}
		n := 0
		for n < len(got) && i+n < len(live) && sameRecord(got[n], live[i+n]) {
			n++
		}
		ok = ok || n == len(got)
	}
	require.True(c.t, ok, "at %d: %v is of no branch", c.pos, got)
	if next >= 0 {
		c.has = append(c.has, got...)
		c.pos = next
		for rest := a.RecordBatches; len(rest) > 0; { // a marker's epoch counts too
			b, after, err := protocol.NextBatch(rest)
			require.NoError(c.t, err)
			c.last, rest = b.PartitionLeaderEpoch(), after
		}
	}
}

// told are the records that the reader has, but for those that were lost where the log has a hole now: as with Kafka itself, who has no
// epochs of its own for all that it read is sent to the hole's end, or told nothing. Such a record stays exempt if the leader epoch history
// forgets the hole's epoch, as a follower's does that copies the log again.
func (c *follower) told(h *proxytest.History) (out []proxytest.VisibleRecord) {
	live, chain := map[int64]bool{}, h.JoinedEpochs()
	for _, r := range h.Visible {
		live[r.V] = true
	}
	for _, r := range c.has {
		if !live[r.V] && chain.At(r.V) != r.Epoch {
			c.inHole[r] = true
		}
		if live[r.V] || !c.inHole[r] {
			out = append(out, r)
		}
	}
	return out
}

func sameRecord(a, b proxytest.VisibleRecord) bool {
	return a.V == b.V && a.Epoch == b.Epoch && a.Time == b.Time && a.Value == b.Value
}

// TestReadersOfAMovingLog: an owner that appends, is taken over, truncates, and whose destination loses its tail, an instance that learns
// of it late, and a reader in between. The reader never gets anything but a stretch of the log as the ledger has, or lately had it; in the
// end it has exactly the visible records.
func TestReadersOfAMovingLog(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		h := proxytest.NewHistory(rt, b.Broker.Part("m", 0))
		shown := int64(0)
		publish := func() [][]proxytest.VisibleRecord {
			lp := b.Mirror("m", 0, h.Log)
			lp.Checkpoint = h.Checkpoint()
			if !h.Native {
				lp.Checkpoint.EndShown = max(h.VEnd, shown)
				shown = max(shown, h.VEnd)
			}
			return [][]proxytest.VisibleRecord{slices.Clone(h.Visible)}
		}
		branches := publish()
		c := &follower{b: b, t: rt, last: -1, inHole: map[proxytest.VisibleRecord]bool{}, old: rapid.Bool().Draw(rt, "old")}
		c.refresh(h)
		steps := rapid.IntRange(1, 60).Draw(rt, "steps")
		for range steps {
			c.told(h)
			if h.Native {
				if drawMoving(rt, h) {
					c.step(h, branches, rapid.Int32Range(1, 400).Draw(rt, "max"))
				}
				if !h.Lost {
					branches = append(publish(), branches...)
				}
				continue
			}
			switch rapid.IntRange(0, 14).Draw(rt, "op") {
			case 14:
				stop := h.FailOver
				if rapid.IntRange(0, 2).Draw(rt, "release") == 2 {
					stop = h.FailOverLegacy
				}
				stop(rapid.Int64Range(0, 2).Draw(rt, "tail"), rapid.Int32Range(1, 50).Draw(rt, "bump"))
				shown = h.VEnd
				branches = append(publish(), branches...)
			case 0, 1, 2:
				h.Time++
				h.Append(rapid.IntRange(1, 3).Draw(rt, "n"), rapid.SampledFrom([]int64{0, 0, 1, 300}).Draw(rt, "hole"))
			case 3:
				h.WriteDirectly(rapid.IntRange(1, 4).Draw(rt, "n"))
			case 4:
				h.SourceEpoch++
			case 5:
				h.TakeOver()
			case 6:
				h.Elect()
			case 7:
				h.SourceEpoch++
				h.Truncate(rapid.SampledFrom(h.TruncationPoints()).Draw(rt, "cut"))
				shown = h.VEnd
				// The new branch begins with a record at the truncation point, of the new epoch.
				h.Append(1, 0)
			case 8:
				h.LoseAndMirrorAgain(rapid.IntRange(1, 4).Draw(rt, "lost"))
			case 9:
				if h.Gen() > 1 {
					// (A lagging copy of the ledger treats it as visible. It is what the source has, too, and this model's owner would
					// mirror something else.)
					branches = publish()
					h.LandDelayed(rapid.Int16Range(1, h.Gen()-1).Draw(rt, "gen"), 2)
				}
			case 10:
				branches = publish()
			default:
				c.step(h, branches, rapid.Int32Range(1, 400).Draw(rt, "max"))
			}
			branches = append(branches, slices.Clone(h.Visible))
		}
		if h.Lost {
			h.Repair()
		}
		branches = publish()
		c.refresh(h)
		for i := range 3*len(h.Part.Batches) + 30 {
			if c.pos == h.End() && len(c.told(h)) == len(h.Visible) && i > 3 {
				break
			}
			c.step(h, branches, 200)
		}
		require.Equal(rt, fmt.Sprint(records(h.Visible)), fmt.Sprint(records(c.told(h))))
	})
}

// records leaves out where records lie.
func records(l []proxytest.VisibleRecord) (out []proxytest.VisibleRecord) {
	for _, r := range l {
		out = append(out, proxytest.VisibleRecord{V: r.V, Epoch: r.Epoch, Time: r.Time, Value: r.Value})
	}
	return out
}

// drawMoving is one step of a STOPPED partition, or false for one of its reader.
func drawMoving(t *rapid.T, h *proxytest.History) (read bool) {
	op := rapid.IntRange(0, 9).Draw(t, "native op")
	switch {
	case h.Lost && op == 0:
		h.Repair()
	case h.Lost && op == 1: // a client writes where the owner has not ruled yet
		h.Time++
		h.Part.Put(proxytest.Dense(t, 9_000_000, 1, h.Time))
	case h.Lost:
		return true
	case op <= 1:
		h.Time++
		h.Write(rapid.IntRange(1, 3).Draw(t, "n"), -1, false)
	case op == 2:
		h.Transact(rapid.Bool().Draw(t, "abort"), 2, 1)
	case op == 3:
		h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
	case op == 4:
		h.LoseOnly(rapid.IntRange(1, 5).Draw(t, "lost"))
	case op == 5:
		h.FailBack(rapid.SampledFrom(h.TruncationPoints()).Draw(t, "cut"))
		h.Append(1, 0)
	case op == 6: // a write of an old owner lands
		h.Part.Put(proxytest.Stamp(t, proxytest.Dense(t, 0, 2, h.Time), protocol.Stamp{
			V:     h.Log.Spans[0].VStart,
			Gen:   0,
			Epoch: max(h.SourceEpoch, 0),
		}))
		h.UpdateEnd()
	default:
		return true
	}
	return false
}
