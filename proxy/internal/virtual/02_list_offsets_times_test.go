package virtual

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// M8: the broker returns a hidden record with a far-future timestamp for every look-up past the visible records, and for -3. That record is
// never shown, and the log after it is read once, not at every look-up.
func TestM8HiddenTimestamps(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(3, 0)
	h.Time = 1 << 50
	h.WriteDirectly(1)
	for i := range int64(50) {
		h.Time = 2000 + i
		h.Append(1, 0)
	}
	b.Mirror("m", 0, h.Log)
	a := offsetsOf(b, 7, protocol.TimestampMax)
	require.Zero(t, a.ErrorCode)
	require.EqualValues(t, 52, a.Offset)
	require.EqualValues(t, 2049, a.Timestamp)
	require.EqualValues(t, 5, offsetsOf(b, 7, 2002).Offset)
	b.Broker.Reads = 0
	require.EqualValues(t, -1, offsetsOf(b, 7, 5000).Offset)
	require.EqualValues(t, 45, offsetsOf(b, 7, 2042).Offset)
	require.Less(t, b.Broker.Reads, 10)
	for _, q := range b.Broker.Requests {
		if q, ok := q.(*kmsg.ListOffsetsRequest); ok {
			require.Zero(t, q.IsolationLevel, "never read_committed for mirrored spans")
		}
	}
}

// M8: what was learned of a native span does not outlive its records. When an
// unclean election of the destination takes some of them, what is written in
// their place is found by time, as the first one, and at the maximum.
func TestM8LearnedBeforeTheDestinationLostATail(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(3, 0)
	h.Time = 1 << 50
	h.WriteDirectly(1)
	h.Time = 1000
	h.FailOverLegacy(0, 1)
	h.LandDelayed(1, 1) // at the head of the span, never shown
	h.Time = 2000
	h.Write(1, -1, false) // v4
	h.Time = 3000
	h.Write(1, -1, false) // v5
	h.Part.Start = 3      // retention took what was mirrored, not the hidden records after it
	b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 4, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
	require.EqualValues(t, 5, offsetsOf(b, 7, 2500).Offset)
	require.EqualValues(t, 3000, offsetsOf(b, 7, protocol.TimestampMax).Timestamp)
	fetched := func(v int64) kmsg.FetchResponseTopicPartition {
		q := proxytest.FetchOne(11, "m", [16]byte{}, v, 1)
		q.MaxWaitMillis = 0
		return only(t, b.fetch(q))
	}
	require.EqualValues(t, 4, fetched(4).LogStartOffset)

	h.LoseOnly(3)
	require.False(t, h.Lost)
	h.Time = 2600
	h.Write(1, -1, false) // v3, where the late one was
	require.EqualValues(t, 3, fetched(4).LogStartOffset, "nobody has met the new leader yet")
	h.Time = 2700
	h.Write(2, -1, false)
	a := offsetsOf(b, 7, protocol.TimestampEarliest)
	require.EqualValues(t, 3, a.Offset)
	require.Equal(t, h.Visible[len(h.Visible)-1].Epoch, a.LeaderEpoch)
	require.EqualValues(t, 3, offsetsOf(b, 7, 2500).Offset)
	require.EqualValues(t, 4, offsetsOf(b, 7, 2650).Offset)
	require.EqualValues(t, -1, offsetsOf(b, 7, 2800).Offset)
	a = offsetsOf(b, 7, protocol.TimestampMax)
	require.EqualValues(t, 4, a.Offset)
	require.EqualValues(t, 2700, a.Timestamp)
}

// M8: who fills the time index asks that one, whatever other connections make of
// the partition's page meanwhile.
func TestM8LookUpsByTimeAtOnce(t *testing.T) {
	// The broker returns a hidden record far in the future for any timestamp above that of the first visible record, which has the largest
	// visible timestamp.
	setUp := func(t *testing.T) (*bench, *proxytest.History) {
		b := newBench(t)
		h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
		h.Time = 4000
		h.Append(2, 0)
		h.Time = 1 << 40
		h.WriteDirectly(1)
		h.Time = 3000
		h.Append(2, 0)
		h.Time = 1 << 50
		h.WriteDirectly(1)
		h.Time = 2000
		h.Append(2, 0)
		b.Mirror("m", 0, h.Log)
		return b, h
	}
	// indexing turns an exchange until it has an index that begins at from.
	indexing := func(b *bench, x *fakeExchange, from int64) {
		for {
			if c := b.h.indexes.get(partkey.Of("m", 0), b.View.Partition("m", 0)); c.times != nil && c.times.from == from {
				return
			}
			require.Nil(b.t, x.done)
			b.turn(x)
		}
	}
	answer := func(b *bench, x *fakeExchange) int64 {
		for x.done == nil {
			b.turn(x)
		}
		r := kmsg.NewPtrListOffsetsResponse()
		r.Version = 7
		require.NoError(b.t, r.ReadFrom(x.done.body))
		require.Zero(b.t, r.Topics[0].Partitions[0].ErrorCode)
		return r.Topics[0].Partitions[0].Offset
	}
	t.Run("the index is begun again further down", func(t *testing.T) {
		b, _ := setUp(t)
		other := *b
		other.st = &ConnState{}
		x := b.begin(askOffset(7, 4001)) // none is shown: all from p2 on is looked at
		indexing(b, x, 2)
		y := other.begin(askOffset(7, protocol.TimestampMax))
		indexing(&other, y, 0)
		require.EqualValues(t, -1, answer(b, x))
		require.EqualValues(t, 0, answer(&other, y))
		require.EqualValues(t, 0, offsetsOf(b, 7, protocol.TimestampMax).Offset)
	})
	t.Run("a later leader", func(t *testing.T) {
		b, h := setUp(t)
		other := *b
		other.st = &ConnState{}
		x := b.begin(askOffset(7, protocol.TimestampMax))
		indexing(b, x, 0)
		h.Part.SetLeaderEpoch(6)
		require.EqualValues(t, 6, offsetsOf(&other, 7, protocol.TimestampLatest).Offset)
		require.EqualValues(t, 0, offsetsOf(&other, 7, protocol.TimestampMax).Offset)
		require.EqualValues(t, 0, answer(b, x))
	})
	t.Run("a leader of before", func(t *testing.T) { // a broker that does not know yet that it is deposed
		b, h := setUp(t)
		h.Part.Epoch = 4
		b.h.indexes.getForLeader(partkey.Of("m", 0), b.View.Partition("m", 0), 5)
		require.EqualValues(t, 0, offsetsOf(b, 7, protocol.TimestampMax).Offset)
	})
}

// M22: a topic that was deleted and mirrored anew has the first one's numbers
// again: its first generation, from offset 0 on, under the first leader epoch. What
// was learned of the one before is not believed of it.
func TestM22MadeAnewWithTheSameNumbers(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(2, 0)
	h.Time = 1 << 50
	h.WriteDirectly(3)
	h.Time = 3000
	h.Append(2, 0)
	b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 2, offsetsOf(b, 7, protocol.TimestampMax).Offset)
	a := b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, 2, 1<<20)).Topics[0].Partitions[0]
	require.EqualValues(t, 4, a.HighWatermark)

	delete(b.View.Parts, partkey.Of("m", 0))
	*b.Broker.Part("m", 0) = proxytest.Partition{HW: -1, LSO: -1, Preferred: -1}
	h = proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(1, 0)
	h.Time = 1 << 50
	h.WriteDirectly(1)
	h.Time = 2000
	h.Append(2, 0) // v1 and v2, where the hidden ones lay
	p := b.Mirror("m", 0, h.Log)
	p.Record.Lineage = "another"
	m := offsetsOf(b, 7, protocol.TimestampMax)
	require.EqualValues(t, 1, m.Offset)
	require.EqualValues(t, 2000, m.Timestamp)
	a = b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, 1, 1<<20)).Topics[0].Partitions[0]
	require.EqualValues(t, 3, a.HighWatermark, "not that of before")
	require.Len(t, a.RecordBatches, len(h.Part.Batches[2]))
}

// M8: the maximum is one of what is still there.
func TestM8MaximumAfterRetention(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Time = 4000
	h.Append(2, 0)
	h.Time = 3000
	h.Append(2, 0)
	h.Time = 1 << 50
	h.WriteDirectly(1)
	h.Time = 2000
	h.Append(2, 0)
	b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 0, offsetsOf(b, 7, protocol.TimestampMax).Offset)
	h.DeleteBelow(2)
	for range 2 {
		require.EqualValues(t, 2, offsetsOf(b, 7, protocol.TimestampMax).Offset)
	}
}

// M7, M8: where DeleteRecords has deleted part of a batch, what it has deleted is not found by time either.
func TestM7TimesBelowTheStart(t *testing.T) {
	for _, far := range []bool{false, true} { // with the time index
		b := newBench(t)
		h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
		h.Append(3, 0)
		h.FailOverLegacy(0, 1)
		h.Time = 2000
		if far {
			h.Time = 1 << 50
			h.LandDelayed(1, 1)
			h.Time = 2000
		}
		h.Write(3, -1, false)
		b.Mirror("m", 0, h.Log)
		h.Part.Start = h.Visible[len(h.Visible)-1].P + 1
		first := h.Visible[len(h.Visible)-2].V
		require.Equal(t, first, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
		require.Equal(t, first, offsetsOf(b, 7, 1500).Offset)
		require.Equal(t, first, offsetsOf(b, 7, protocol.TimestampMax).Offset)
	}
}

// M8: negative timestamps that are no special ones are plain ones.
func TestM8NegativeTimestamps(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	for _, ts := range []int64{-5000, -1000, -7, 10} {
		h.Time = ts
		h.Append(1, 0)
	}
	b.Mirror("m", 0, h.Log)
	require.EqualValues(t, 1, offsetsOf(b, 7, -1000).Offset)
	require.EqualValues(t, 0, offsetsOf(b, 7, -6000).Offset)
	require.EqualValues(t, 2, offsetsOf(b, 7, -100).Offset)
	require.EqualValues(t, 1, offsetsOf(b, 7, -1000).Offset)
}
