package virtual

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// requireMarker checks that records are one marker, which takes a reader to end.
func requireMarker(t *testing.T, records []byte, end int64) protocol.Batch {
	t.Helper()
	x, rest, err := protocol.NextBatch(records)
	require.NoError(t, err)
	require.Empty(t, rest)
	require.True(t, x.CheckCRC() && x.IsCommitMarker())
	require.Equal(t, []int64{end - 1, end, -1}, []int64{x.BaseOffset(), x.NextOffset(), x.ProducerID()})
	return x
}

// readByRecords reads until it has to wait. Like librdkafka's and kafkajs's, its position moves only by records and markers.
func readByRecords(t *testing.T, b *bench, version int16, level int8) (position, high int64, markers int) {
	b.st = &ConnState{}
	for {
		q := proxytest.FetchOne(version, "m", [16]byte{}, position, 1000)
		q.IsolationLevel = level
		began, before := b.now, position
		p := only(t, b.fetch(q))
		require.Zero(t, p.ErrorCode)
		if len(p.RecordBatches) == 0 {
			require.Equal(t, 500*time.Millisecond, b.now.Sub(began), "it would ask in a tight loop")
			return position, p.HighWatermark, markers
		}
		for rest := p.RecordBatches; len(rest) > 0; {
			x, after, err := protocol.NextBatch(rest)
			require.NoError(t, err)
			rest = after
			if x.NumRecords() > 0 {
				position = x.NextOffset()
			}
			if x.IsControl() {
				markers++
			}
		}
		require.Greater(t, position, before, "an answer has only empty batches")
	}
}

func TestH11RecordsAndMarkersLeadToEveryEnd(t *testing.T) {
	// Each log begins with four records. told is the position in the checkpoint, and own says that the source had no marker.
	for name, c := range map[string]struct {
		told, end int64
		own       bool
		story     func(h *proxytest.History)
	}{
		"mirroring":                           {6, 6, false, func(*proxytest.History) {}},
		"a take-over behind the markers":      {6, 6, false, func(h *proxytest.History) { h.VEnd = 6; h.TakeOver() }},
		"a take-over before their checkpoint": {4, 6, false, func(h *proxytest.History) { h.VEnd = 6; h.TakeOver() }},
		"an aborted transaction after that":   {9, 9, false, func(h *proxytest.History) { h.VEnd = 6; h.TakeOver() }},
		"stopped":                             {4, 6, false, func(h *proxytest.History) { h.FailOver(2, 100) }},
		"mirrored again":                      {4, 6, false, func(h *proxytest.History) { h.FailOver(2, 100); h.FailBack(6) }},
		"a late write": {4, 7, true, func(h *proxytest.History) {
			h.FailOver(0, 100)
			h.Part.Put(proxytest.Stamp(t, proxytest.Dense(t, 0, 3, h.Time), protocol.Stamp{V: 4, Gen: 1, Epoch: 3}))
		}},
		"levelled": {4, 25, true, func(h *proxytest.History) {
			h.WriteDirectly(20)
			h.FailOver(0, 100)
			h.Write(1, -1, false)
			var err error
			h.Log, err = h.Log.Level(h.Part.End(), nil)
			require.NoError(t, err)
		}},
		"a span ends in an emptied batch": {4, 7, true, func(h *proxytest.History) {
			h.Append(2, 0)
			last := &h.Part.Batches[1]
			emptied := protocol.HoleBatch(4, 6, last.PartitionLeaderEpoch())
			copy(emptied[43:57], (*last)[43:57]) // the producer's fields, which hold the stamp
			*last = emptied
			h.FailOver(0, 100)
			h.Write(1, -1, false)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
			h.Append(4, 0)
			cp := h.Checkpoint()
			c.story(h)
			cp.Position = c.told
			if c.told > 6 {
				cp.Under = h.Gen()
			}
			h.Publish(b.Destination)
			b.View.Partition("m", 0).Checkpoint = cp
			require.Equal(t, c.end, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
			for level := range int8(2) {
				position, high, _ := readByRecords(t, b, 11, level)
				require.Equal(t, []int64{c.end, c.end}, []int64{position, high})
				position, _, markers := readByRecords(t, b, 10, level)
				if c.own {
					require.Zero(t, markers, "kafka-go would deliver a record that nobody has written")
					require.Equal(t, h.Visible[len(h.Visible)-1].End, position)
				} else {
					require.Equal(t, c.end, position)
				}
			}
		})
	}
}
