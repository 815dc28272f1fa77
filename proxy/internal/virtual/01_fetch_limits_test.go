package virtual

import (
	"iter"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// appendMerged mirrors n batches with one record and an append time each as one. They lie step offsets apart.
func appendMerged(t require.TestingT, h *proxytest.History, hole int64, n, step int32) {
	var parts []protocol.Batch
	var deltas []int32
	v := h.VEnd + hole
	for i := range n {
		b := proxytest.Dense(t, v+int64(i*step), 1, h.Time+int64(i))
		b.RestoreLogAppend(b.BaseOffset(), h.SourceEpoch)
		parts, deltas = append(parts, b), append(deltas, i*step)
	}
	b, err := protocol.NewRecoder(protocol.DefaultMaxOut).MergeSparseAs(protocol.CodecSnappy, parts)
	require.NoError(t, err)
	h.Put(b, v, int64(deltas[n-1])+1, epoch.FlagRenumbered|epoch.FlagLogAppend, deltas...)
}

func TestAnswersKeepBothLimits(t *testing.T) {
	require.Len(t, protocol.MarkerBatch(0, 0), markerSize)
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		want, got := map[string][]proxytest.VisibleRecord{}, map[string][]proxytest.VisibleRecord{}
		ends, at := map[string]int64{"plain": 12}, map[string]int64{}
		for i := range int64(6) {
			b.Broker.Part("plain", 0).Put(proxytest.Dense(rt, 2*i, 2, 5))
		}
		for _, topic := range []string{"m", "n"} {
			h := proxytest.NewHistory(rt, b.Broker.Part(topic, 0))
			for range rapid.IntRange(1, 6).Draw(rt, "batches") {
				hole := rapid.SampledFrom([]int64{0, 1, 300}).Draw(rt, "hole")
				switch rapid.IntRange(0, 5).Draw(rt, "kind") {
				case 2:
					h.Append(3, hole)
				case 3:
					h.AppendHoles(hole, 5, 1, 3)
				case 4:
					h.WriteDirectly(2)
				case 5:
					h.TakeOver()
				default:
					appendMerged(rt, h, hole, rapid.Int32Range(2, 20).Draw(rt, "n"), rapid.Int32Range(1, 3).Draw(rt, "step"))
				}
			}
			h.FailOver(2, 100)
			b.Mirror(topic, 0, h.Log)
			want[topic], ends[topic] = h.Visible, h.Log.Open().VStart
		}
		order := rapid.Permutation([]string{"m", "n", "plain"}).Draw(rt, "order")
		for moved := true; moved; {
			q := sessionFetch(0, -1)
			q.MaxBytes, moved = rapid.Int32Range(1, 2000).Draw(rt, "max"), false
			for _, topic := range order {
				w := wants(topic, 0, at[topic])
				w.Partitions[0].PartitionMaxBytes = rapid.Int32Range(1, 1500).Draw(rt, "partition's max")
				q.Topics = append(q.Topics, w)
			}
			if rapid.IntRange(0, 9).Draw(rt, "connection") == 9 {
				b.st = &ConnState{}
			}
			r := b.fetch(q)
			require.NoError(rt, oracle.WithinLimits(q, r))
			for _, topic := range r.Topics {
				require.Zero(rt, topic.Partitions[0].ErrorCode)
				for x, rest, err := protocol.NextBatch(topic.Partitions[0].RecordBatches); err == nil; x, rest, err = protocol.NextBatch(rest) {
					recs, next := readBatches(rt, x)
					got[topic.Topic], at[topic.Topic] = append(got[topic.Topic], recs...), next
				}
				moved = moved || len(topic.Partitions[0].RecordBatches) > 0
			}
		}
		require.Equal(rt, ends, at)
		for topic, live := range want {
			require.Equal(rt, records(live), records(got[topic]))
		}
	})
}

func TestAClientWithASmallLimitGetsMergedBatchesInParts(t *testing.T) {
	const count, limit = 9000, 30_000
	r := protocol.NewRecoder(protocol.DefaultMaxOut)
	merged := func(codec protocol.Codec) func(*proxytest.History) {
		return func(h *proxytest.History) {
			b, err := r.MergeAs(codec, []protocol.Batch{proxytest.Dense(t, h.VEnd, count, h.Time)})
			require.NoError(t, err)
			h.Put(b, h.VEnd, count, 0)
		}
	}
	for name, appendBatch := range map[string]func(*proxytest.History){
		"plain":        merged(protocol.CodecNone),
		"zstd":         merged(protocol.CodecZstd),
		"append times": func(h *proxytest.History) { appendMerged(t, h, 0, count, 2) },
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
			appendBatch(h)
			appendBatch(h)
			h.Append(3, 0)
			h.Publish(b.Destination)
			var got []proxytest.VisibleRecord
			for at := int64(0); at < h.VEnd; {
				q := sessionFetch(0, -1, wants("m", 0, at))
				q.MaxBytes = limit
				response := b.fetch(q).Topics[0].Partitions[0].RecordBatches
				require.NotEmpty(t, response)
				require.LessOrEqual(t, len(response), limit)
				for x := range batchesIn(response) {
					size, err := r.PlainSize(x)
					require.NoError(t, err)
					require.LessOrEqual(t, size, limit)
					some, next := readBatches(t, x)
					got = append(got, some...)
					at = next
				}
			}
			require.Len(t, got, len(h.Visible))
			for i := range got { // A difference between the whole lists would take minutes to print.
				require.Equal(t, records(h.Visible[i:i+1]), records(got[i:i+1]))
			}
		})
	}
}

// batchesIn yields the whole batches of a response.
func batchesIn(records []byte) iter.Seq[protocol.Batch] {
	return func(yield func(protocol.Batch) bool) {
		for {
			b, rest, err := protocol.NextBatch(records)
			if err != nil || !yield(b) {
				return
			}
			records = rest
		}
	}
}

func TestAShareConsumerGetsNoMoreOfAMergedBatchThanItAsksFor(t *testing.T) {
	for _, version := range []int16{1, 2} {
		b := newBench(t)
		h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
		h.Append(1000, 0)
		h.FailOver(0, 100)
		h.Write(800, -1, false)
		h.Write(800, -1, false)
		b.Mirror("m", 0, h.Log)
		m := newSharer(t, b, proxytest.NewShareBroker(b.Broker), "a", b.SetTopicID("m", 1))
		var polls []int64
		for range 5 {
			q := m.fetchRequest(500)
			q.Version = version
			r := respond[*kmsg.ShareFetchResponse](b, q)
			require.True(t, m.went(r.ErrorCode))
			n := int64(0)
			for _, locked := range r.Topics[0].Partitions[0].AcquiredRecords {
				n += locked.LastOffset - locked.FirstOffset + 1
			}
			polls = append(polls, n)
		}
		require.Equal(t, []int64{500, 500}, polls[:2])
		require.Contains(t, polls[3:], int64(1100), "the batches of clients are locked as the consumer has chosen")
	}
}

// limitedSharer mirrors 30 records as one batch. It also returns a function that fetches up to 400 bytes.
func limitedSharer(t *testing.T) (*bench, *proxytest.History, *sharer, func() []proxytest.VisibleRecord) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	appendMerged(t, h, 0, 30, 2)
	h.Publish(b.Destination)
	m := newSharer(t, b, proxytest.NewShareBroker(b.Broker), "a", b.SetTopicID("m", 1))
	return b, h, m, func() (got []proxytest.VisibleRecord) {
		q := m.fetchRequest(20, m.finish(func(int64) int8 { return proxytest.Accept })...)
		q.MaxBytes = 400
		r := respond[*kmsg.ShareFetchResponse](b, q)
		require.True(t, m.went(r.ErrorCode))
		for _, topic := range r.Topics {
			a := topic.Partitions[0]
			require.Zero(t, a.AcknowledgeErrorCode)
			require.LessOrEqual(t, len(a.Records), 400)
			got, _ = readBatches(t, a.Records)
			require.Len(t, a.AcquiredRecords, len(got))
			for i, r := range got {
				require.Equal(t, acquiredRange{FirstOffset: r.V, LastOffset: r.V, DeliveryCount: 1}, a.AcquiredRecords[i])
				m.has[r.V] = true
			}
		}
		return got
	}
}

func TestShareAnswersKeepTheirLimitAndUseUpNoDelivery(t *testing.T) {
	_, h, m, fetch := limitedSharer(t)
	var all []proxytest.VisibleRecord
	for got := fetch(); len(got) > 0; got = fetch() {
		all = append(all, got...)
	}
	require.Equal(t, records(h.Visible), records(all))
	require.EqualValues(t, 30, m.broker.Start(m.id))
}

func TestACutTakesAMembersSurplus(t *testing.T) {
	b, h, m, fetch := limitedSharer(t)
	require.NotEmpty(t, fetch())
	h.Truncate(0)
	h.Publish(b.Destination)
	for range 4 {
		require.Empty(t, fetch())
	}
	require.EqualValues(t, 30, m.broker.Start(m.id), "no lock has to run out")
}
