package virtual

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// H8: the broker takes a retried batch for a duplicate of one that a truncation has hidden; of one in an older native part; or of one that
// was there all along.
func TestH8HiddenDuplicates(t *testing.T) {
	b, h := stoppedBench(t)
	h.Write(3, -1, false) // v12..14, p15..17
	h.Write(2, -1, false) // v15..16, p18..19: will be truncated
	h.FailBack(15)
	h.Append(4, 0)
	h.FailOverLegacy(0, 100)
	h.Publish(b.Destination)
	h.Write(1, -1, false)
	send := func(pid, base int64) kmsg.ProduceResponseTopicPartition {
		b.Broker.DuplicateOffset = func(got protocol.Batch) int64 {
			require.True(t, got.CheckCRC())
			if got.ProducerID() != pid {
				return -1 // the broker knows no batch of another id
			}
			return base
		}
		return produceOne(b, proxytest.Idempotent(proxytest.Dense(t, 0, 1, 5), pid))
	}
	dups := 0
	b.h.count.HiddenDuplicate = func(string, int32) { dups++ }
	a := send(7, 16)
	require.Zero(t, a.ErrorCode)
	require.EqualValues(t, 13, a.BaseOffset, "a true duplicate in an older native part")
	for i, base := range []int64{18, 19, 3, 13} { // truncated, truncated, mirrored, foreign
		a = send(7, base)
		require.Zero(t, a.ErrorCode, "base %d", base)
		require.Equal(t, h.Log.Open().VStart+1+int64(i), a.BaseOffset, "it is written again")
	}
	require.Equal(t, 4, dups)
	a = send(-1, 18) // nobody remembers batches without a producer id: written just now, after a truncation
	require.Equal(t, retryLater, a.ErrorCode)
	o := h.Log.Open()
	a = send(7, o.PStart)
	require.Zero(t, a.ErrorCode)
	require.Equal(t, o.VStart, a.BaseOffset)
}

// H10: the lease must be valid when the response comes, and the span as it is then counts.
func TestH10LeaseAtTheResponse(t *testing.T) {
	b, h := stoppedBench(t)
	b.Broker.DuplicateOffset = func(protocol.Batch) int64 { b.View.IsFresh = false; return -1 }
	require.Equal(t, retryLater, produceOne(b, proxytest.Idempotent(proxytest.Dense(t, 0, 1, 5), 7)).ErrorCode)
	h.UpdateEnd()
	b.View.IsFresh = true

	// A truncation while the write was under way: written, acknowledged by the broker, gone.
	b.Broker.DuplicateOffset = func(protocol.Batch) int64 {
		h.FailBack(12)
		h.Publish(b.Destination)
		return 15
	}
	require.Equal(t, retryLater, produceOne(b, proxytest.Idempotent(proxytest.Dense(t, 0, 1, 5), 7)).ErrorCode)
	// And the next one is refused before it is sent.
	end := h.Part.End()
	b.Broker.DuplicateOffset = nil
	require.Equal(t, kerr.PolicyViolation.Code, produceOne(b, proxytest.Dense(t, 0, 1, 5)).ErrorCode)
	require.Equal(t, end, h.Part.End())
}

// Nobody has written since the failover, and the topic is mirrored again. Its end is still the failover's, so readers must reach that.
func TestH11HoleAfterAFailback(t *testing.T) {
	b, h := chainBench(t)
	h.FailOver(3, 100) // behind v12..14
	h.FailBack(15)
	h.Publish(b.Destination)
	aligned := h.Checkpoint()
	aligned.Gen, aligned.Under, aligned.V, aligned.Position, aligned.P = h.Gen(), h.Gen(), 15, 15, h.Part.End()
	b.View.Partition("m", 0).Checkpoint = aligned
	require.EqualValues(t, 15, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
	for _, clients := range []int32{-1, b.h.shownEpoch("m", [16]byte{}, 0, h.Part.Epoch)} { // without and with a leader epoch
		b.st = &ConnState{}
		q := proxytest.FetchOne(12, "m", [16]byte{}, 12, 1000)
		q.Topics[0].Partitions[0].CurrentLeaderEpoch = clients
		p := only(t, b.fetch(q))
		requireMarker(t, p.RecordBatches, 15)
		require.EqualValues(t, 15, p.HighWatermark)
	}

	h.Append(2, 0)
	h.Publish(b.Destination)
	_, next := readBatches(t, only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, 15, 1000))).RecordBatches)
	require.EqualValues(t, 17, next)
}

// A lagging copy of the ledger treats records as hidden that were lost and mirrored again. Their offsets are no hole.
func TestH11NoHoleWhereRecordsWereMirroredAgain(t *testing.T) {
	for _, withEpoch := range []bool{true, false} {
		b := newBench(t)
		h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
		h.Append(1, 0)
		h.WriteDirectly(1)
		h.LoseAndMirrorAgain(1)
		b.Mirror("m", 0, h.Log).Checkpoint = h.Checkpoint()
		h.Append(1, 0)
		h.LoseAndMirrorAgain(2)
		for range 3 {
			q := proxytest.FetchOne(12, "m", [16]byte{}, 0, 1000)
			if withEpoch {
				q.Topics[0].Partitions[0].CurrentLeaderEpoch = b.h.shownEpoch("m", [16]byte{}, 0, h.Part.Epoch)
			}
			require.Empty(t, only(t, b.fetch(q)).RecordBatches)
		}
	}
}

// H11, TX-07: the source's log ended in a marker and aborted records, and was
// stopped there: the end is LMO, and whoever stands before it is sent on to it by a marker.
func TestH11HoleBeforeTheNativeSpan(t *testing.T) {
	b, h := chainBench(t)
	h.WriteDirectly(2)
	h.FailOverLegacy(3, 100) // behind v12..14
	h.Publish(b.Destination)
	at := func(offset int64) kmsg.FetchResponseTopicPartition {
		q := proxytest.FetchOne(12, "m", [16]byte{}, offset, 1000)
		q.MaxWaitMillis = 0
		p := respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
		require.Zero(t, p.ErrorCode)
		require.EqualValues(t, 15, p.HighWatermark)
		require.EqualValues(t, 15, p.LastStableOffset)
		return p
	}
	for _, offset := range []int64{12, 12, 14, 12} { // a client may drop a response, or seek back
		require.EqualValues(t, 7, requireMarker(t, at(offset).RecordBatches, 15).PartitionLeaderEpoch())
	}
	require.Empty(t, at(15).RecordBatches, "the end")
	recs, next := readBatches(t, at(10).RecordBatches)
	require.EqualValues(t, 12, next, "what is left of the source's log")
	require.Len(t, recs, 3)

	h.Write(2, -1, false)
	h.Publish(b.Destination)
	for _, offset := range []int64{12, 13, 15} {
		p := respond[*kmsg.FetchResponse](b, proxytest.FetchOne(12, "m", [16]byte{}, offset, 1000)).Topics[0].Partitions[0]
		recs, _ := readBatches(t, p.RecordBatches)
		require.Len(t, recs, 2)
		require.EqualValues(t, 15, recs[0].V)
	}
}

// A delayed write of an old owner lands in a native span (hazards, "Smaller ones"): it is hidden and takes its offsets with it. Readers get
// to the end that they are told of all the same, in both isolation levels, and over it when more is written.
func TestLateWriteAtTheEndOfANativeSpan(t *testing.T) {
	for level := range int8(2) {
		b, h := stoppedBench(t)
		h.Write(2, -1, false) // v12..13
		h.Part.SetLeaderEpoch(6)
		late := func() {
			h.Part.Put(proxytest.Stamp(t, proxytest.Dense(t, 0, 3, h.Time), protocol.Stamp{V: 12, Gen: 1, Epoch: 3}))
			h.Publish(b.Destination)
		}
		late()
		at := func(offset int64) ([]proxytest.VisibleRecord, int64, int64, protocol.Batch) {
			q := proxytest.FetchOne(12, "m", [16]byte{}, offset, 1000)
			q.MaxWaitMillis, q.Topics[0].Partitions[0].CurrentLeaderEpoch = 0, -1
			q.IsolationLevel = level
			p := respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
			require.Zero(t, p.ErrorCode)
			x := protocol.Batch(p.RecordBatches)
			recs, next := readBatches(t, p.RecordBatches)
			return recs, next, p.HighWatermark, x
		}
		recs, next, hw, _ := at(12)
		require.Len(t, recs, 2)
		require.EqualValues(t, 14, next)
		require.EqualValues(t, 17, hw)
		for range 2 {
			_, _, _, x := at(next)
			require.EqualValues(t, 116, requireMarker(t, x, 17).PartitionLeaderEpoch())
		}
		_, _, _, x := at(17)
		require.Empty(t, x, "the end")
		require.EqualValues(t, 17, epochEnd(b, 4, 116, -1).EndOffset, "its epoch reaches to there")
		late()
		_, _, hw, x = at(15) // from the middle of it, over two of them
		require.EqualValues(t, 20, hw)
		require.EqualValues(t, 20, x.NextOffset())
		h.Write(1, -1, false)
		h.Publish(b.Destination)
		for _, offset := range []int64{14, 15, 17, 19, 20} {
			recs, next, _, _ = at(offset)
			require.Len(t, recs, 1)
			require.EqualValues(t, 20, recs[0].V)
			require.EqualValues(t, 21, next)
		}
	}
}

// Where no record lies below the hole, its batch has the native span's epoch: a
// reader without any could not be told that the span begins anew, lower, when the
// destination has lost it (found by TestReadersOfAMovingLog).
func TestH11HoleWithoutRecordsBelow(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.TakeOver()
	h.FailOverLegacy(1, 1)
	h.Publish(b.Destination)
	q := proxytest.FetchOne(12, "m", [16]byte{}, 0, 1000)
	q.MaxWaitMillis = 0
	x, _, err := protocol.NextBatch(respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0].RecordBatches)
	require.NoError(t, err)
	require.Equal(t, []int64{0, 1}, []int64{x.BaseOffset(), x.NextOffset()})
	require.Equal(t, h.Log.Chain.At(1), x.PartitionLeaderEpoch())
	require.GreaterOrEqual(t, x.PartitionLeaderEpoch(), int32(0))
}

// H4, H11: what lies below the native span was lost, and a client has written in
// its place: no reader is sent over what only looks like a hole, until the owner
// has ruled. It would miss what begins there (found by TestReadersOfAMovingLog).
func TestH4NoHoleWhereRecordsWereLost(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	h.FailOverLegacy(0, 1)
	h.Write(1, -1, false)
	h.Publish(b.Destination)
	at := func(offset int64) kmsg.FetchResponseTopicPartition {
		q := proxytest.FetchOne(11, "m", [16]byte{}, offset, 1000)
		q.MaxWaitMillis = 0
		return respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
	}
	h.LoseOnly(3)
	require.True(t, h.Lost)
	for range 2 {
		h.Part.Put(proxytest.Dense(t, 9_000_000, 1, 7))
	}
	require.GreaterOrEqual(t, h.Part.End(), nativeSpan(h.Log).PStart)
	a := at(0)
	require.Equal(t, retryLater, a.ErrorCode)
	require.Empty(t, a.RecordBatches)
	h.Repair()
	h.Publish(b.Destination)
	x, _, err := protocol.NextBatch(at(0).RecordBatches)
	require.NoError(t, err)
	require.Equal(t, []int64{0, 1}, []int64{x.BaseOffset(), x.NextOffset()})
	require.EqualValues(t, 1, x.NumRecords())
}

// H4: what was skipped as hidden in the native span is looked at again by the next Fetch: an unclean election may have taken it, and
// clients have written there (found by TestReadersOfAMovingLog).
func TestH4HiddenStretchIsLookedAtAgain(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	h.FailOverLegacy(0, 1)
	h.Write(1, -1, false) // v1
	h.LandDelayed(h.Log.Spans[0].Gen, 2)
	h.UpdateEnd()
	h.Write(1, -1, false) // v4
	h.Publish(b.Destination)
	at := func(offset int64) (recs []proxytest.VisibleRecord) {
		q := proxytest.FetchOne(11, "m", [16]byte{}, offset, 1)
		q.MaxWaitMillis = 0
		recs, _ = readBatches(t, respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0].RecordBatches)
		return recs
	}
	require.EqualValues(t, 4, at(2)[0].V)
	h.LoseOnly(2)
	require.False(t, h.Lost)
	for range 3 {
		h.Write(1, -1, false)
	}
	require.EqualValues(t, 2, at(2)[0].V)
}

// A reader gets over a hidden range that is longer than what one Fetch reads.
func TestHiddenStretchLongerThanAFetch(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	h.FailOverLegacy(0, 1)
	h.Write(1, -1, false) // v1
	x := proxytest.Batch(t, 0, 0, proxytest.Record{Time: 5, Value: strings.Repeat("x", maxFetchRead+1)})
	for range 2 {
		h.Part.Put(proxytest.Stamp(t, slices.Clone(x), h.InFlight[h.Log.Spans[0].Gen]))
	}
	h.UpdateEnd()
	h.Write(1, -1, false) // v4
	h.Publish(b.Destination)
	var recs []proxytest.VisibleRecord
	for range 4 {
		q := proxytest.FetchOne(11, "m", [16]byte{}, 2, 1)
		q.MaxWaitMillis = 0
		recs, _ = readBatches(t, respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0].RecordBatches)
		if len(recs) > 0 {
			break
		}
	}
	require.Len(t, recs, 1)
	require.EqualValues(t, 4, recs[0].V)
}

// H4, F5: an election costs one look-up when nothing was lost below the native
// span; when something was, nobody is told anything but to come again, until the
// owner has ruled.
func TestH4TailLostBelowNativeSpan(t *testing.T) {
	b, h := stoppedBench(t)
	h.Write(3, -1, false)
	at := func(offset int64) kmsg.FetchResponseTopicPartition {
		q := proxytest.FetchOne(12, "m", [16]byte{}, offset, 1000)
		q.MaxWaitMillis = 0
		return respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
	}
	require.Zero(t, at(12).ErrorCode)
	h.Part.SetLeaderEpoch(6)
	b.Broker.Requests = nil
	require.Zero(t, produceOne(b, proxytest.Dense(t, 0, 1, 5)).ErrorCode)
	h.UpdateEnd()
	require.Zero(t, at(15).ErrorCode)
	require.Zero(t, at(15).ErrorCode)
	require.LessOrEqual(t, b.Broker.CountRequests(23), 2)

	unsound := 0
	b.h.count.NativeLost = func(string, int32) { unsound++ }
	h.LoseOnly(6) // of 4 + 3 native, hidden and foreign batches and the last mirrored one
	require.True(t, h.Lost)
	end := h.Part.End()
	require.Less(t, end, int64(15))
	// The connection was asked lately, so the write is passed on: it lands below.
	a := produceOne(b, proxytest.Idempotent(proxytest.Dense(t, 0, 1, 5), 7))
	require.Equal(t, retryLater, a.ErrorCode)
	require.EqualValues(t, -1, a.BaseOffset)
	// A second later it isn't even sent.
	b.pass(2 * nativeCheckTTL)
	before := h.Part.End()
	require.Equal(t, retryLater, produceOne(b, proxytest.Dense(t, 0, 1, 5)).ErrorCode)
	require.Equal(t, before, h.Part.End())
	require.Equal(t, retryLater, at(15).ErrorCode)
	require.Equal(t, retryLater, offsetsOf(b, 7, protocol.TimestampLatest).ErrorCode)
	require.Equal(t, retryLater, epochEnd(b, 4, 116, -1).ErrorCode)
	// Also when what was written since reaches beyond the old start.
	for range 12 {
		h.Part.Put(proxytest.Dense(t, 0, 1, 5))
	}
	require.Equal(t, retryLater, produceOne(b, proxytest.Dense(t, 0, 1, 5)).ErrorCode)
	require.Equal(t, retryLater, at(15).ErrorCode)
	require.Equal(t, retryLater, at(12).ErrorCode)
	require.Equal(t, retryLater, offsetsOf(b, 7, protocol.TimestampLatest).ErrorCode)
	require.Positive(t, unsound)

	h.Repair()
	h.Publish(b.Destination)
	a = produceOne(b, proxytest.Dense(t, 0, 1, 5))
	require.Zero(t, a.ErrorCode)
	require.Equal(t, h.VEnd, a.BaseOffset)
	h.UpdateEnd()
	require.Equal(t, h.VEnd, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
	// A consumer that stood above what was lost learns of it.
	q := proxytest.FetchOne(12, "m", [16]byte{}, 15, 1000)
	q.Topics[0].Partitions[0].LastFetchedEpoch = 115
	p := respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
	require.Zero(t, p.ErrorCode)
	require.Less(t, p.DivergingEpoch.EndOffset, int64(12))
	require.GreaterOrEqual(t, p.DivergingEpoch.EndOffset, int64(0))
}

// M10: an aborted transaction whose marker was truncated must not make a client drop what the same producer committed in the next native
// span.
func TestM10AbortedTransactionsOfOneSpan(t *testing.T) {
	b, h := stoppedBench(t)
	h.Transact(true, 2)
	marker := h.Markers[0]
	h.FailBack(marker)
	h.Append(1, 0)
	h.FailOverLegacy(0, 1)
	h.Pids-- // the same producer
	h.Transact(false, 2)
	h.Transact(true, 1)
	h.Publish(b.Destination)
	fetch := func(at int64) kmsg.FetchResponseTopicPartition {
		q := proxytest.FetchOne(12, "m", [16]byte{}, at, 1<<20)
		q.IsolationLevel = 1
		return respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
	}
	p := fetch(12)
	require.Len(t, p.AbortedTransactions, 1)
	require.EqualValues(t, 12, p.AbortedTransactions[0].FirstOffset)
	recs, next := readBatches(t, p.RecordBatches)
	require.Len(t, recs, 2)
	require.Empty(t, committed(t, recs, p))
	require.Equal(t, marker, next)

	p = fetch(marker) // the mirrored span: no list at all
	require.Empty(t, p.AbortedTransactions)
	_, next = readBatches(t, p.RecordBatches)
	p = fetch(next)
	recs, _ = readBatches(t, p.RecordBatches)
	require.Len(t, recs, 3)
	require.Len(t, p.AbortedTransactions, 1)
	require.Equal(t, recs[2].V, p.AbortedTransactions[0].FirstOffset)
	require.Len(t, committed(t, recs, p), 2)
	require.Equal(t, h.VEnd, p.HighWatermark)
	require.Equal(t, h.VEnd, p.LastStableOffset)
	h.Part.LSO = h.Part.End() - 2
	p = fetch(next)
	require.Equal(t, h.VEnd-2, p.LastStableOffset)
	require.EqualValues(t, h.VEnd-2, offsetsOf(b, 7, protocol.TimestampLatest).Offset, "read_committed")
}

// The leader epoch history is joined into one: the ledger's for the lower offsets, and the broker's for the higher ones.
func TestJoinedChain(t *testing.T) {
	b, h := stoppedBench(t)
	h.Write(3, -1, false) // 115@12
	h.Part.SetLeaderEpoch(7)
	h.Write(2, -1, false)    // 117@15, end 17
	h.Part.SetLeaderEpoch(9) // 119@17, empty
	want := h.JoinedEpochs()
	require.Equal(t, epoch.Chain{
		{Epoch: 3, Start: 0},
		{Epoch: 5, Start: 4},
		{Epoch: 7, Start: 9},
		{Epoch: 115, Start: 12},
		{Epoch: 117, Start: 15},
		{Epoch: 119, Start: 17},
	}, want)
	for e := int32(0); e <= 119; e++ {
		we, end := want.EndOffsetFor(e, 17)
		a := epochEnd(b, 4, e, -1)
		require.Zero(t, a.ErrorCode, e)
		require.Equal(t, end, a.EndOffset, "end of %d", e)
		if e > 7 && e < 115 {
			require.EqualValues(t, 7, a.LeaderEpoch)
			continue
		}
		require.Equal(t, we, a.LeaderEpoch, "epoch of %d", e)
	}
	require.EqualValues(t, -1, epochEnd(b, 4, 120, -1).EndOffset)
	require.EqualValues(t, 119, b.h.shownEpoch("m", [16]byte{}, 0, 9))
	require.Equal(t, kerr.FencedLeaderEpoch.Code, epochEnd(b, 4, 117, 117).ErrorCode)
	require.Zero(t, epochEnd(b, 4, 117, 119).ErrorCode)

	for _, c := range []struct {
		offset   int64
		last     int32
		code     int16
		epoch    int32
		end      int64
		diverges bool
	}{
		{offset: 15, last: 115},
		{offset: 16, last: 115, epoch: 115, end: 15, diverges: true},
		{offset: 17, last: 117},
		{offset: 18, last: 117, epoch: 117, end: 17, diverges: true},
		{offset: 12, last: 7},
		{offset: 13, last: 7, epoch: 7, end: 12, diverges: true},
		{offset: 13, last: 116, epoch: 115, end: 15, diverges: true},
		{offset: 17, last: 130, code: kerr.OffsetOutOfRange.Code},
		{offset: 18, last: -1, code: kerr.OffsetOutOfRange.Code},
		{offset: 17, last: -1},
	} {
		q := proxytest.FetchOne(12, "m", [16]byte{}, c.offset, 1000)
		q.MaxWaitMillis = 0
		q.Topics[0].Partitions[0].LastFetchedEpoch = c.last
		p := respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
		require.Equal(t, c.code, p.ErrorCode, "%+v", c)
		require.Equal(t, c.diverges, p.DivergingEpoch.EndOffset >= 0, "%+v", c)
		if c.diverges {
			require.Equal(t, c.epoch, p.DivergingEpoch.Epoch, "%+v", c)
			require.Equal(t, c.end, p.DivergingEpoch.EndOffset, "%+v", c)
		}
	}
	// Above the high watermark, not above the log end: in range, nothing yet.
	h.Part.HW = h.Part.End() - 1
	p := only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, 17, 1000)))
	require.Zero(t, p.ErrorCode)
	require.Empty(t, p.RecordBatches)
	require.EqualValues(t, 16, p.HighWatermark)
}

// M7: DeleteRecords on a STOPPED partition deletes what lies below the offset as clients see it, wherever that is; the response has the
// requested offset.
func TestM7DeleteRecordsWhenStopped(t *testing.T) {
	for _, c := range []struct {
		v     int64
		code  int16
		start int64 // physical
		low   int64
	}{
		{v: 3, start: 3, low: 3},
		{v: 11, start: 11, low: 11},
		{v: 12, start: 15, low: 12}, // over the foreign and the hidden batch
		{v: 13, start: 16, low: 13},
		{v: 15, start: 25, low: 15}, // over what was truncated
		{v: 16, start: 26, low: 16},
		{v: 18, start: 28, low: 18},                                // a hole: the next record
		{v: 22, start: 30, low: 22},                                // behind all mirrored ones: the next native one
		{v: 24, start: 32, low: 24},                                // the end
		{v: 25, code: kerr.OffsetOutOfRange.Code, low: -1},         // above it
		{v: -1, start: 32, low: 24},                                // all
		{v: 99, code: kerr.TopicAuthorizationFailed.Code, low: -1}, // the broker's word first
	} {
		b, h := stoppedBench(t)
		h.Write(3, -1, false) // v12..14, p15..17
		h.Write(3, -1, false) // v15..17: truncated
		h.FailBack(15)
		h.WriteDirectly(4)     // p21..24
		h.Append(3, 0)         // v15..17, p25..27
		h.Append(1, 3)         // v21, p28
		h.FailOverLegacy(0, 1) // opening at p29
		h.Write(2, -1, false)
		h.Publish(b.Destination)
		require.EqualValues(t, 24, h.VEnd)
		if c.v == 99 {
			b.Broker.Deny["m"] = map[int16]int16{21: c.code}
			c.v = 3
		}
		a := deleteOne(b, c.v)
		require.Equal(t, c.code, a.ErrorCode, "%+v", c)
		require.Equal(t, c.low, a.LowWatermark, "%+v", c)
		require.Equal(t, c.start, h.Part.Start, "%+v", c)
		if c.code == 0 && c.v > 0 {
			first := offsetsOf(b, 7, protocol.TimestampEarliest)
			require.Zero(t, first.ErrorCode)
			require.Equal(t, c.v, first.Offset)
			// A group that stands where the records were deleted goes on, also in a hole.
			require.Zero(t, only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, c.v, 1<<20))).ErrorCode, "%+v", c)
			require.Equal(t, kerr.OffsetOutOfRange.Code,
				only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, c.v-1, 1<<20))).ErrorCode, "%+v", c)
			for _, r := range h.Visible {
				if r.V >= c.v {
					require.LessOrEqual(t, first.Offset, r.V, "%+v", c)
					break
				}
			}
		}
	}
}

// acks=0 to a STOPPED partition: the broker is asked to respond, so that it is known when the write is over; the client gets nothing, or is
// cut off.
func TestAcks0ToStopped(t *testing.T) {
	b, h := stoppedBench(t)
	r := b.run(proxytest.ProduceReq(0, map[string][]byte{"m": proxytest.Dense(t, 0, 1, 5)}))
	require.True(t, r.nothing)
	require.EqualValues(t, 16, h.Part.End())
	for _, q := range b.Broker.Requests {
		if p, ok := q.(*kmsg.ProduceRequest); ok {
			require.EqualValues(t, 1, p.Acks)
		}
	}
	b.Broker.Deny["m"] = map[int16]int16{0: kerr.TopicAuthorizationFailed.Code}
	r = b.run(proxytest.ProduceReq(0, map[string][]byte{"m": proxytest.Dense(t, 0, 1, 5)}))
	require.Equal(t, FaultAcks0Refused, r.closed)
}

// What clients write comes back as they wrote it: payload, CRC, producer fields.
func TestNativeBatchesAreUntouched(t *testing.T) {
	b, h := stoppedBench(t)
	sent := proxytest.Transactional(proxytest.Dense(t, 0, 3, 77), 4, false)
	require.Zero(t, produceOne(b, bytes.Clone(sent)).ErrorCode)
	h.Part.Put(proxytest.Transactional(proxytest.EndMarker(t, false, 78), 4, true))
	p := only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, 12, 1<<20)))
	got, rest, err := protocol.NextBatch(p.RecordBatches)
	require.NoError(t, err)
	require.True(t, got.CheckCRC())
	require.EqualValues(t, 12, got.BaseOffset())
	require.EqualValues(t, 115, got.PartitionLeaderEpoch())
	require.Equal(t, []byte(sent[16:]), []byte(got[16:]), "all behind the leader epoch, CRC included")
	marker, _, err := protocol.NextBatch(rest)
	require.NoError(t, err)
	require.True(t, marker.IsControl())
	require.EqualValues(t, 15, marker.BaseOffset())
}

// A producer that sends one partition in each request doesn't wait for a check before each of them.
func TestOneCheckServesManyPartitions(t *testing.T) {
	const partitions = 200
	b, h := stoppedBench(t)
	for p := range int32(partitions) {
		if p > 0 {
			part := b.Broker.Part("m", p)
			part.Epoch = h.Part.Epoch
			for _, batch := range h.Part.Batches {
				part.Put(slices.Clone(batch))
			}
		}
		b.Mirror("m", p, h.Log).Record.State = epoch.StateStopped
	}
	write := func(p int32) int16 {
		q := proxytest.ProduceReq(-1, map[string][]byte{"m": proxytest.Dense(t, 0, 1, 5)})
		q.Topics[0].Partitions[0].Partition = p
		return respond[*kmsg.ProduceResponse](b, q).Topics[0].Partitions[0].ErrorCode
	}
	h.LoseOnly(3)
	require.True(t, h.Lost)
	for p := int32(partitions - 1); p > 0; p-- {
		require.Zero(t, write(p))
	}
	require.Equal(t, 1+partitions/partitionsPerRoundTrip, b.Broker.CountRequests(23))
	require.Equal(t, retryLater, write(0), "a neighbour that has lost records stays refused")
}

// H4, H8: a Produce that names a partition twice, which no broker minds: each part of the response is mapped once, and the second is not
// let through where the first is refused.
func TestProduceNamesAPartitionTwice(t *testing.T) {
	b, h := stoppedBench(t)
	h.Write(3, -1, false)
	twice := func() []kmsg.ProduceResponseTopicPartition {
		q := proxytest.ProduceReq(-1, map[string][]byte{"m": proxytest.Dense(t, 0, 1, 5)})
		q.Topics[0].Partitions = append(q.Topics[0].Partitions, q.Topics[0].Partitions[0])
		return respond[*kmsg.ProduceResponse](b, q).Topics[0].Partitions
	}
	ps := twice()
	require.Len(t, ps, 2)
	for i, a := range ps {
		require.Zero(t, a.ErrorCode)
		require.EqualValues(t, 15+i, a.BaseOffset)
	}
	h.UpdateEnd()
	h.Part.SetLeaderEpoch(6)
	h.LoseOnly(8)
	require.True(t, h.Lost)
	b.pass(2 * nativeCheckTTL)
	before := h.Part.End()
	for _, a := range twice() {
		require.Equal(t, retryLater, a.ErrorCode)
	}
	require.Equal(t, before, h.Part.End(), "nothing is sent")
}

// stopAt knows one stop, and no other sign of clients that move.
type stopAt struct {
	movesView
	stop *producers.FailoverState
}

func (o stopAt) FailoverProducers(*ledger.PartitionState) *producers.FailoverState { return o.stop }

// The owner that had mirrored the batch with the sequence 4 was killed, and its successor has seen only the next one.
func TestW3ARetryBehindAForgottenOneLeavesNoGap(t *testing.T) {
	b, _ := stoppedBench(t)
	batch := func(sequence uint32) protocol.Batch {
		sent := proxytest.Dense(t, 0, 1, 5)
		binary.BigEndian.PutUint32(proxytest.Idempotent(sent, 7)[53:], sequence)
		binary.BigEndian.PutUint32(sent[17:], crc32.Checksum(sent[21:], crc32.MakeTable(crc32.Castagnoli)))
		return sent
	}
	known := producers.Batch{Offset: 11, Time: batch(5).BaseTimestamp(), Sequence: 5, Count: 1}
	b.h.moves = stopAt{
		ledger.NewView(ledger.ViewOptions{}), &producers.FailoverState{
			At:        b.now,
			Cluster:   1,
			End:       12,
			Producers: producers.Set{7: {Batches: []producers.Batch{known}}},
		},
	}
	var written []int32
	b.Broker.DuplicateOffset = func(got protocol.Batch) int64 { written = append(written, got.BaseSequence()); return -1 }
	require.EqualValues(t, 11, produceOne(b, batch(5)).BaseOffset, "alone it is recognised")
	for _, code := range []int16{retryLater, 0} {
		for sequence := uint32(4); sequence <= 6; sequence++ {
			require.Equal(t, code, produceOne(b, batch(sequence)).ErrorCode, sequence)
		}
	}
	require.Equal(t, []int32{4, 5, 6}, written)
}
