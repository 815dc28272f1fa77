package virtual

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func askOffset(version int16, timestamp int64) *kmsg.ListOffsetsRequest {
	q := kmsg.NewPtrListOffsetsRequest()
	q.Version = version
	q.ReplicaID = -1
	q.IsolationLevel = 1
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp = timestamp
	q.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "m", Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	return q
}

// offsetsOf asks for one partition.
func offsetsOf(b *bench, version int16, timestamp int64) kmsg.ListOffsetsResponseTopicPartition {
	r := respond[*kmsg.ListOffsetsResponse](b, askOffset(version, timestamp))
	require.Len(b.t, r.Topics, 1)
	require.Equal(b.t, "m", r.Topics[0].Topic)
	require.Len(b.t, r.Topics[0].Partitions, 1)
	return r.Topics[0].Partitions[0]
}

// TestListOffsetsSpeaksOfTheVisibleRecords: on any history, start, end, look-ups
// by time and the maximum are those of the records that are shown.
func TestListOffsetsSpeaksOfTheVisibleRecords(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		h := drawHistory(rt, b.Broker.Part("m", 0))
		if rapid.Bool().Draw(rt, "retention") && len(h.Part.Batches) > 0 {
			h.DeleteBelow(h.Part.Batches[rapid.IntRange(0, len(h.Part.Batches)-1).Draw(rt, "from")].BaseOffset())
		}
		h.Time = 9_000_000
		if !h.Native && rapid.Bool().Draw(rt, "farFuture") {
			h.WriteDirectly(1) // a hidden record far in the future (M8)
			h.Time = 1000
			h.Append(2, 0)
			h.Append(1, 2)
		}
		lp := b.Mirror("m", 0, h.Log)
		if len(h.Visible) == 0 || rapid.Bool().Draw(rt, "checkpoint") {
			lp.Checkpoint = h.Checkpoint()
		}
		if h.Native && rapid.Bool().Draw(rt, "askedBefore") {
			for range 2 {
				offsetsOf(b, 7, rapid.SampledFrom([]int64{
					protocol.TimestampEarliest, protocol.TimestampMax, 0, 1000, 2000,
				}).Draw(rt, "asked"))
			}
			drawLater(rt, h)
		}
		if len(h.Visible) == 0 {
			return
		}
		checkOffsets(rt, b, h)
	})
}

// checkOffsets asks for all that ListOffsets can say of a log with visible records.
func checkOffsets(rt *rapid.T, b *bench, h *proxytest.History) {
	version := rapid.SampledFrom([]int16{1, 4, 7, 8, 11}).Draw(rt, "version")
	check := func(what string, a kmsg.ListOffsetsResponseTopicPartition, v, ts int64, epoch int32) {
		require.Zero(rt, a.ErrorCode, what)
		require.Equal(rt, v, a.Offset, what)
		require.Equal(rt, ts, a.Timestamp, what)
		if version >= 4 {
			require.Equal(rt, epoch, a.LeaderEpoch, what)
		}
	}
	check("latest", offsetsOf(b, version, protocol.TimestampLatest), h.VEnd, -1, h.JoinedEpochs().Newest())
	first := offsetsOf(b, version, protocol.TimestampEarliest)
	check("earliest", first, h.Start(), -1, h.JoinedEpochs().At(h.Start()))
	for range 3 {
		ts := rapid.Int64Range(0, 4000).Draw(rt, "ts")
		want := proxytest.VisibleRecord{V: -1, Time: -1, Epoch: -1}
		for _, r := range h.Visible {
			if r.Time >= ts {
				want = r
				break
			}
		}
		check("by time", offsetsOf(b, version, ts), want.V, want.Time, want.Epoch)
	}
	if version >= 7 {
		want := h.Visible[0]
		for _, r := range h.Visible {
			if r.Time > want.Time {
				want = r
			}
		}
		check("maximum", offsetsOf(b, version, protocol.TimestampMax), want.V, want.Time, want.Epoch)
	}
	if version >= 9 {
		check("tiered", offsetsOf(b, version, protocol.TimestampLatestTiered), -1, -1, -1)
	}
}

// While records are copied, the owner's tail can pass the high watermark that the broker has just named. The end must
// not fall back to the checkpoint then, which is seconds old.
func TestLatestWhileTheOwnerWrites(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	old := h.Checkpoint()
	h.Append(3, 0)
	h.Append(2, 0)
	lp := b.Mirror("m", 0, h.Log)
	lp.Checkpoint = old
	lp.Live.Publish(ledger.Tail{VEnd: h.VEnd + 1, Position: h.VEnd + 1, PEnd: h.PEnd + 1, EverShown: h.VEnd + 1, Gen: h.Gen()})
	require.True(t, lp.Tail().Known)

	a := offsetsOf(b, 7, protocol.TimestampLatest)
	require.Zero(t, a.ErrorCode)
	require.EqualValues(t, 6, a.Offset)
}

// H11: a checkpoint from before a truncation says nothing about the offsets above the truncation point, even if the log has grown as far
// again after a failover (found by TestQuestionsAlongAHistory).
func TestH11CheckpointOfBeforeATruncation(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	h.Append(1, 0)
	lp := b.Mirror("m", 0, h.Log)
	lp.Checkpoint = h.Checkpoint()
	lp.Checkpoint.Position = 9
	require.EqualValues(t, 2, endBelow(lp, maxOffset).v)
	require.EqualValues(t, 9, endBelow(lp, maxOffset).position)
	h.SourceEpoch++
	h.Truncate(1)
	h.WriteDirectly(1)
	h.Truncate(1)
	h.FailOverLegacy(0, 1)
	h.LandDelayed(1, 1)
	h.UpdateEnd()
	h.FailBack(2)
	lp = b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 2, h.Log.Open().VStart)
	require.False(t, endBelow(lp, maxOffset).ok)
	require.EqualValues(t, 2, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
	lp.Checkpoint.V = 1
	require.EqualValues(t, 1, endBelow(lp, maxOffset).position)
}

// H2, H11: "latest" stops before a gap, as readers do.
func TestH2LatestStopsAtGap(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		h := drawHistory(rt, b.Broker.Part("m", 0))
		if h.Native {
			h.FailBack(h.VEnd)
			h.Append(1, 0)
		}
		checkpoint := h.Checkpoint()
		checkpoint.V = h.End()
		h.LandAfterGap()
		if rapid.Bool().Draw(rt, "foreign") {
			h.WriteDirectly(2)
		}
		lp := b.Mirror("m", 0, h.Log)
		if len(h.Visible) == 0 || rapid.Bool().Draw(rt, "checkpoint") {
			lp.Checkpoint = checkpoint
		}
		require.Equal(rt, checkpoint.Position, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
		require.Less(rt, offsetsOf(b, 7, h.Time).Offset, h.End()+1, "by time")
	})
}

// M7: the start shown is what the source said, even inside a batch or before the first record; once retention has passed it here, the first
// visible batch.
func TestM7LogStart(t *testing.T) {
	b := newBench(t)
	part := b.Broker.Part("m", 0)
	h := proxytest.NewHistory(t, part)
	h.Append(5, 2) // v2..6, log start 5 inside it
	h.Append(5, 0)
	h.WriteDirectly(30)
	h.Append(5, 0)
	h.Log = h.Log.AdvanceStart(5)
	b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 5, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
	f := proxytest.FetchOne(11, "m", [16]byte{}, 5, 1000)
	p := respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0]
	require.EqualValues(t, 5, p.LogStartOffset)
	recs, _ := readBatches(t, p.RecordBatches)
	require.EqualValues(t, 2, recs[0].V, "a batch with a base below is returned whole")
	f = proxytest.FetchOne(11, "m", [16]byte{}, 4, 1000)
	require.Equal(t, kerr.OffsetOutOfRange.Code, respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0].ErrorCode)

	h.DeleteBelow(12) // the first two visible batches are gone
	require.EqualValues(t, 12, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
	f = proxytest.FetchOne(11, "m", [16]byte{}, 12, 1000)
	p = respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0]
	require.EqualValues(t, 12, p.LogStartOffset)
	f = proxytest.FetchOne(11, "m", [16]byte{}, 7, 1000)
	require.Equal(t, kerr.OffsetOutOfRange.Code, respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0].ErrorCode)
}

// M7: where the first record left is one of a later leader epoch in a native
// span, that is the epoch shown with the start, not the span's first.
func TestM7EpochOfTheStart(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	h.Append(2, 0)
	h.WriteDirectly(1)
	h.FailOverLegacy(0, 1)
	h.LandDelayed(1, 1)
	h.Part.SetLeaderEpoch(9)
	h.Write(1, -1, false)
	h.Part.Start = 3
	b.Mirror("m", 0, h.Log)
	for range 2 { // the second time without reading
		a := offsetsOf(b, 7, protocol.TimestampEarliest)
		require.EqualValues(t, 4, a.Offset)
		require.Equal(t, h.Visible[len(h.Visible)-1].Epoch, a.LeaderEpoch)
	}
}

// H11: a mirrored partition ends where its source does. A marker takes its readers there.
func TestH11TwoEnds(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(4, 0)
	lp := b.Mirror("m", 0, h.Log)
	lp.Checkpoint = h.Checkpoint()
	lp.Checkpoint.Position = 6 // an aborted record and its marker
	require.EqualValues(t, 6, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
	for _, v := range []int64{0, 4, 5, 6} {
		p := respond[*kmsg.FetchResponse](b, proxytest.FetchOne(11, "m", [16]byte{}, v, 1000)).Topics[0].Partitions[0]
		require.Zero(t, p.ErrorCode, "at %d", v)
		require.Equal(t, [2]int64{6, 6}, [2]int64{p.HighWatermark, p.LastStableOffset})
		batches, err := oracle.ParseBatches(p.RecordBatches)
		require.NoError(t, err)
		if v == 6 {
			require.Empty(t, batches)
			continue
		}
		require.Len(t, batches, 1)
		require.Equal(t, v > 0, batches[0].Control())
		if v > 0 {
			aborts, err := batches[0].AbortMarker()
			require.NoError(t, err)
			require.False(t, aborts)
			require.EqualValues(t, 6, batches[0].Next())
		}
	}
	p := respond[*kmsg.FetchResponse](b, proxytest.FetchOne(11, "m", [16]byte{}, 7, 1000)).Topics[0].Partitions[0]
	require.Equal(t, kerr.OffsetOutOfRange.Code, p.ErrorCode)
	require.EqualValues(t, 6, epochEnd(b, 4, 3, -1).EndOffset, "endOffsetFor uses the position")
	// And the hole is no gap: the next batch is shown to whoever stands in it.
	h.Append(1, 2)
	b.Mirror("m", 0, h.Log)
	for _, v := range []int64{5, 6} {
		p = respond[*kmsg.FetchResponse](b, proxytest.FetchOne(11, "m", [16]byte{}, v, 1000)).Topics[0].Partitions[0]
		recs, _ := readBatches(t, p.RecordBatches)
		require.EqualValues(t, 6, recs[0].V)
	}
}

// A new owner begins its generation behind the markers, and writes no checkpoint while the partition is idle. Readers at the
// other instances still get to the end that they are told.
func TestH11TheEndIsInReachAfterATakeOver(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(4, 0)
	cp := h.Checkpoint()
	cp.Position, h.VEnd = 6, 6 // an aborted record and its marker
	h.TakeOver()
	b.Mirror("m", 0, h.Log).Checkpoint = cp
	require.EqualValues(t, 6, offsetsOf(b, 7, protocol.TimestampLatest).Offset)

	p := respond[*kmsg.FetchResponse](b, proxytest.FetchOne(11, "m", [16]byte{}, 4, 1000)).Topics[0].Partitions[0]
	require.Zero(t, p.ErrorCode)
	batches, err := oracle.ParseBatches(p.RecordBatches)
	require.NoError(t, err)
	require.Len(t, batches, 1)
	require.EqualValues(t, 6, batches[0].Next())
}

// A new generation has its first checkpoint only seconds later.
func TestH11TheEndOutlastsANewGeneration(t *testing.T) {
	for name, x := range map[string]struct {
		then  func(h *proxytest.History)
		cutAt int64
		want  int64
	}{
		"the last batch is written again": {then: func(h *proxytest.History) { h.LoseAndMirrorAgain(1) }, want: 8},
		"it is not there again yet":       {then: func(h *proxytest.History) { h.Truncate(4) }, want: 4},
		"a generation begins lower":       {then: (*proxytest.History).TakeOver, want: 8},
		"the source has lost the marker":  {then: (*proxytest.History).TakeOver, cutAt: 1, want: 6},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
			h.Append(4, 0)
			h.Append(2, 0)
			cp := h.Checkpoint()
			cp.Position, cp.LastEpoch = 8, h.SourceEpoch
			x.then(h)
			p := b.Mirror("m", 0, h.Log)
			p.Checkpoint, p.Record.CutAt = cp, x.cutAt
			require.Equal(t, x.want, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
		})
	}
}

// M13: ListOffsets carries the epoch from the leader epoch history, never the one shown in metadata, which OffsetForLeaderEpoch would know
// nothing of.
func TestM13EpochsOfListOffsets(t *testing.T) {
	b, _ := chainBench(t)
	for _, ts := range []int64{protocol.TimestampLatest, protocol.TimestampEarliest, 0} {
		a := offsetsOf(b, 7, ts)
		require.GreaterOrEqual(t, epochEnd(b, 4, a.LeaderEpoch, -1).EndOffset, a.Offset)
	}
	require.EqualValues(t, 7, offsetsOf(b, 7, protocol.TimestampLatest).LeaderEpoch)
	require.EqualValues(t, 3, offsetsOf(b, 7, protocol.TimestampEarliest).LeaderEpoch)
}

// Errors of the broker, authorisation first of all, are passed on by every API.
func TestAuthorisationIsTheBrokers(t *testing.T) {
	b, h := chainBench(t)
	b.Broker.Deny["m"] = map[int16]int16{}
	for _, key := range []int16{0, 1, 2, 21, 23} {
		b.Broker.Deny["m"][key] = kerr.TopicAuthorizationFailed.Code
	}
	denied := kerr.TopicAuthorizationFailed.Code
	require.Equal(t, denied, offsetsOf(b, 7, -1).ErrorCode)
	require.Equal(t, denied, epochEnd(b, 4, 5, -1).ErrorCode)
	require.Equal(t, denied,
		respond[*kmsg.FetchResponse](b, proxytest.FetchOne(12, "m", [16]byte{}, 0, 1000)).Topics[0].Partitions[0].ErrorCode)
	require.Equal(t, denied, produceOne(b, proxytest.Dense(t, 0, 1, 5)).ErrorCode)
	require.Equal(t, denied, deleteOne(b, 5).ErrorCode)
	// An error of ours does not hide the broker's.
	require.Equal(t, denied,
		respond[*kmsg.FetchResponse](b, proxytest.FetchOne(12, "m", [16]byte{}, 900, 1000)).Topics[0].Partitions[0].ErrorCode)

	// May describe, but not read: the end comes from what is known.
	b.Broker.Deny["m"] = map[int16]int16{1: denied}
	lp := b.Mirror("m", 0, h.Log)
	lp.Checkpoint = h.Checkpoint()
	h.Append(1, 0)
	b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 12, offsetsOf(b, 7, -1).Offset)
}

// H10: without a fresh view, or with a record that can't be read, mirror topics
// get a retriable error (never one that is fatal to Java clients), others pass.
func TestH10FailClosed(t *testing.T) {
	b, h := chainBench(t)
	stale := func() {
		require.Equal(t, retryLater, offsetsOf(b, 7, -1).ErrorCode)
		require.Equal(t, retryLater, epochEnd(b, 4, 5, -1).ErrorCode)
		require.Equal(t, retryLater,
			respond[*kmsg.FetchResponse](b, proxytest.FetchOne(12, "m", [16]byte{}, 0, 1000)).Topics[0].Partitions[0].ErrorCode)
		require.Equal(t, retryLater, produceOne(b, proxytest.Dense(t, 0, 1, 5)).ErrorCode)
		require.Equal(t, retryLater, deleteOne(b, 5).ErrorCode)
	}
	require.NotEqual(t, kerr.BrokerNotAvailable.Code, retryLater)
	require.True(t, kerr.IsRetriable(kerr.ErrorForCode(retryLater)))
	b.View.IsFresh = false
	stale()
	b.View.IsFresh = true
	b.View.Parts[partkey.Of("m", 0)] = &ledger.Partition{Topic: "m", Err: errStuck}
	stale()
	delete(b.View.Parts, partkey.Of("m", 0)) // of a mirror topic, but not in the ledger yet
	stale()
	b.View.IsFresh = false
	b.Broker.Part("other", 0)
	require.True(t, b.run(proxytest.FetchOne(12, "other", [16]byte{}, 0, 1000)).forwarded)
	_ = h
}
