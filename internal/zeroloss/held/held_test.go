package held

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// marks is a release policy for which partition 0 is safe and stable up to some offsets, and any other is not protected.
type marks struct {
	safe, stable int64
	unknown      bool // clients may have been told of more
	lag          time.Duration
	table        *overdue.Table
}

func (m *marks) Overdue() *overdue.Table       { return m.table }
func (*marks) Active() bool                    { return true }
func (*marks) Stalled() bool                   { return true }
func (*marks) Grace() time.Duration            { return 0 }
func (*marks) Position() int64                 { return 0 }
func (*marks) SawAcks0(string, *zeroloss.Need) {}

func (m *marks) Lag(n *zeroloss.Need) time.Duration {
	if n.Partition != 0 {
		return 0
	}
	return m.lag
}

func (m *marks) End(n *zeroloss.Need) zeroloss.VisibleEnd {
	return zeroloss.VisibleEnd{Safe: m.safe, Stable: m.stable, Known: n.Partition == 0 && !m.unknown}
}

func (m *marks) Passes(n *zeroloss.Need) bool {
	if n.Partition != 0 {
		return true // Only partition 0 is protected.
	}
	return !n.Blind && n.Safe <= m.safe && n.Stable <= m.stable
}

// hold replaces a response with what the client gets while the safe offsets don't change, and returns how long that takes.
func hold(t *testing.T, gate *marks, q Request, r kmsg.Response) (waited time.Duration) {
	t.Helper()
	a, body := &Response{Request: q, Policy: gate, Key: r.Key(), Version: r.GetVersion()}, r.AppendTo(nil)
	require.NoError(t, a.Read(body))
	if !a.Passes() {
		waited = a.MaxWait()
	}
	pieces, err := a.ReleasableBody(body)
	require.NoError(t, err)
	if pieces != nil {
		require.NoError(t, r.ReadFrom(bytes.Join(pieces, nil)))
	}
	return waited
}

func read(r kmsg.Request) (q Request) {
	q.Read(r.Key(), r.GetVersion(), r.AppendTo(nil))
	return q
}

func TestAProduceWaitsForItsFirstOffsetUntilItsOwnTimeout(t *testing.T) {
	for version := range protocol.MaxVersion(protocol.KeyProduce) + 1 {
		for _, waits := range []kmsg.ProduceResponseTopicPartition{
			{BaseOffset: 10},
			{BaseOffset: -1, ErrorCode: kerr.DuplicateSequenceNumber.Code},
		} {
			r := &kmsg.ProduceResponse{Version: version, Topics: []kmsg.ProduceResponseTopic{{
				Topic: "t",
				Partitions: []kmsg.ProduceResponseTopicPartition{
					{BaseOffset: -1, ErrorCode: kerr.NotLeaderForPartition.Code}, {BaseOffset: 9}, waits, {Partition: 1, BaseOffset: 50},
				},
			}}}
			require.Equal(t, 17*time.Second, hold(t, &marks{safe: 10, lag: time.Minute}, Request{Timeout: 17 * time.Second}, r))
			var codes []int16
			for _, p := range r.Topics[0].Partitions {
				codes = append(codes, p.ErrorCode)
			}
			require.Equal(t, []int16{kerr.NotLeaderForPartition.Code, 0, kerr.RequestTimedOut.Code, 0}, codes)
		}
	}
}

func TestWritesToAPartitionThatStandsStillAreRefusedBeforeTheAppend(t *testing.T) {
	for version := range protocol.MaxVersion(protocol.KeyProduce) + 1 {
		q := &kmsg.ProduceRequest{Version: version, Acks: 1, Topics: []kmsg.ProduceRequestTopic{{
			Topic:      "t",
			Partitions: []kmsg.ProduceRequestTopicPartition{{Records: []byte("waits")}, {Partition: 1, Records: []byte("goes on")}},
		}}}
		body, _ := Refuse(&marks{lag: timing.RefuseWritesLag - 1}, version, q.AppendTo(nil))
		require.Nil(t, body, "a broker still counts such a follower as in sync")
		body, edit := Refuse(&marks{lag: timing.RefuseWritesLag}, version, q.AppendTo(nil))
		require.NotContains(t, string(body), "waits")
		require.Contains(t, string(body), "goes on")
		for from, to := range map[*kerr.Error]*kerr.Error{
			kerr.InvalidRecord:            kerr.NotEnoughReplicas,
			kerr.TopicAuthorizationFailed: kerr.TopicAuthorizationFailed,
		} {
			r := &kmsg.ProduceResponse{Version: version, Topics: []kmsg.ProduceResponseTopic{{
				Topic: "t", Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: from.Code}, {Partition: 1, BaseOffset: 7}},
			}}}
			body, err := edit(r.AppendTo(nil))
			require.NoError(t, err)
			require.NoError(t, r.ReadFrom(body))
			require.Equal(t, to.Code, r.Topics[0].Partitions[0].ErrorCode)
			require.Zero(t, r.Topics[0].Partitions[1].ErrorCode)
		}
		q.Acks = 0
		body, _ = Refuse(&marks{lag: time.Hour}, version, q.AppendTo(nil))
		require.Nil(t, body, "its client would not hear of it")
	}
}

func TestAFetchShowsALogThatEndsAtTheSafeOffset(t *testing.T) {
	batches := [][]byte{protocol.HoleBatch(10, 20, 0), protocol.HoleBatch(20, 30, 0), protocol.HoleBatch(30, 40, 0)}
	records := slices.Concat(slices.Concat(batches...), []byte(protocol.HoleBatch(40, 50, 0)[:20]))
	for name, c := range map[string]struct {
		gate               marks
		committed          int8
		stable             int64 // the broker's
		gets               int
		showsHigh, showsTo int64
		waits              time.Duration
	}{
		"at the safe offset":       {marks{safe: 10, stable: 10}, 1, 50, 0, 10, 10, maxReadWait},
		"there, and it lags":       {marks{safe: 10, stable: 10, lag: time.Second}, 0, 50, 0, 10, 10, maxReadWait},
		"ahead of this front":      {marks{safe: 5, stable: 5}, 1, 50, 0, 10, 10, maxReadWait},
		"behind":                   {marks{safe: 30, stable: 30}, 1, 50, 2, 30, 30, maxReadWait},
		"behind, and it lags":      {marks{safe: 30, stable: 30, lag: time.Second}, 1, 50, 2, 30, 30, 0},
		"far behind":               {marks{safe: 45, stable: 45}, 1, 50, 3, 45, 45, 0},
		"a marker is not safe":     {marks{safe: 40, stable: 20}, 1, 50, 1, 40, 20, maxReadWait},
		"a reader that needs none": {marks{safe: 40, stable: 20}, 0, 50, 3, 40, 20, 0},
		"an open transaction":      {marks{safe: 30, stable: 15}, 0, 15, 2, 30, 15, maxReadWait},
		"no end is known":          {marks{unknown: true}, 1, 50, 0, 50, 50, maxReadWait},
	} {
		for version := int16(4); version <= protocol.MaxVersion(protocol.KeyFetch); version++ {
			part := kmsg.FetchResponseTopicPartition{HighWatermark: 50, LastStableOffset: c.stable, RecordBatches: records}
			r := &kmsg.FetchResponse{
				Version: version,
				Topics:  []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{part}}},
			}
			q := read(&kmsg.FetchRequest{
				Version:        version,
				ReplicaID:      -1,
				MaxWaitMillis:  -1,
				MinBytes:       -1,
				MaxBytes:       -1,
				IsolationLevel: c.committed,
				SessionID:      -1,
			})
			require.Equal(t, c.waits, hold(t, &c.gate, q, r), name)
			got := r.Topics[0].Partitions[0]
			want := slices.Concat(batches[:c.gets]...)
			if c.gets < len(batches) {
				require.Equal(t, string(want), string(got.RecordBatches), name)
			} else {
				require.Equal(t, records, got.RecordBatches, name)
			}
			require.Equal(t, [2]int64{c.showsHigh, c.showsTo}, [2]int64{got.HighWatermark, got.LastStableOffset}, name)
		}
	}
}

func TestOtherPartitionsOfAFetchDontWaitForOneThatLags(t *testing.T) {
	part := kmsg.FetchResponseTopicPartition{HighWatermark: 10, LastStableOffset: 10, RecordBatches: protocol.HoleBatch(0, 10, 0)}
	other := part
	other.Partition = 1
	r := &kmsg.FetchResponse{
		Version: 11,
		Topics:  []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{part, other}}},
	}
	require.Zero(t, hold(t, &marks{lag: time.Second}, Request{}, r))
	require.Empty(t, r.Topics[0].Partitions[0].RecordBatches)
	require.Equal(t, other.RecordBatches, r.Topics[0].Partitions[1].RecordBatches)
	require.EqualValues(t, 10, r.Topics[0].Partitions[1].HighWatermark)
}

func TestListOffsetsRespondsAsIfTheLogEndedAtTheSafeOffset(t *testing.T) {
	const earliest, fails = -2, -2
	lagging := marks{safe: 10, stable: 7, lag: time.Second}
	for name, c := range map[string]struct {
		gate              marks
		committed         int8
		asks, has, answer int64
		waits             time.Duration
	}{
		"a safe end":           {lagging, 0, latest, 10, 10, 0},
		"the high watermark":   {lagging, 0, latest, 20, 10, 0},
		"a copy that keeps up": {marks{safe: 10}, 0, latest, 20, 10, maxReadWait},
		"the stable offset":    {lagging, 1, latest, 10, 7, 0},
		"the start":            {lagging, 1, earliest, 9, 9, 0},
		"a safe record":        {lagging, 0, 1000, 9, 9, 0},
		"a later record":       {lagging, 0, 1000, 10, -1, 0},
		"no end is known":      {marks{unknown: true}, 0, latest, 20, fails, maxUnknownEndWait},
	} {
		for version := int16(2); version <= protocol.MaxVersion(protocol.KeyListOffsets); version++ {
			q := read(&kmsg.ListOffsetsRequest{Version: version, IsolationLevel: c.committed, Topics: []kmsg.ListOffsetsRequestTopic{{
				Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: c.asks}},
			}}})
			r := &kmsg.ListOffsetsResponse{
				Version: version,
				Topics: []kmsg.ListOffsetsResponseTopic{
					{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: c.has}}},
				},
			}
			require.Equal(t, c.waits, hold(t, &c.gate, q, r), name)
			got := r.Topics[0].Partitions[0]
			if c.answer == fails {
				require.True(t, kerr.IsRetriable(kerr.ErrorForCode(got.ErrorCode)), name)
			} else {
				require.Zero(t, got.ErrorCode, name)
				require.Equal(t, c.answer, got.Offset, name)
			}
		}
	}
	q := read(&kmsg.ListOffsetsRequest{
		Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: latest}}}},
	})
	r := &kmsg.ListOffsetsResponse{
		Topics: []kmsg.ListOffsetsResponseTopic{
			{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{OldStyleOffsets: []int64{20}}}},
		},
	}
	hold(t, &lagging, q, r)
	require.Equal(t, []int64{10}, r.Topics[0].Partitions[0].OldStyleOffsets)
}

func TestAShareFetchAcquiresOnlyWhatIsSafe(t *testing.T) {
	for version := range protocol.MaxVersion(protocol.KeyShareFetch) + 1 {
		for _, c := range []struct {
			gate marks
			gets []acquired
			rest []acquired
		}{
			{
				marks{},
				nil,
				[]acquired{{FirstOffset: 2, LastOffset: 4}, {FirstOffset: 8, LastOffset: 22}, {FirstOffset: 24, LastOffset: 29}},
			},
			{
				marks{safe: 25},
				[]acquired{{FirstOffset: 2, LastOffset: 4}, {FirstOffset: 8, LastOffset: 19}},
				[]acquired{{FirstOffset: 20, LastOffset: 22}, {FirstOffset: 24, LastOffset: 29}},
			},
		} {
			records := slices.Concat(protocol.HoleBatch(0, 10, 0), protocol.HoleBatch(10, 20, 0), protocol.HoleBatch(20, 30, 0))
			part := kmsg.ShareFetchResponseTopicPartition{
				Records: records,
				AcquiredRecords: []acquired{
					{FirstOffset: 2, LastOffset: 4},
					{FirstOffset: 8, LastOffset: 22},
					{FirstOffset: 24, LastOffset: 29},
				},
			}
			other := part
			other.Partition = 1
			r := &kmsg.ShareFetchResponse{
				Version: version,
				Topics:  []kmsg.ShareFetchResponseTopic{{Partitions: []kmsg.ShareFetchResponseTopicPartition{part, other}}},
			}
			var withheld []acquired
			require.Equal(t, maxShareFetchWait, hold(t, &c.gate, Request{
				OnWithheld: func(w Withheld) { withheld = append(withheld, w.Ranges...) },
			}, r))
			require.Equal(t, c.rest, withheld)
			got := r.Topics[0].Partitions
			require.ElementsMatch(t, c.gets, got[0].AcquiredRecords)
			require.NotNil(t, got[0].Records)
			require.EqualValues(t, 10*len(c.gets), endOf(got[0].Records, 0))
			require.Len(t, got[1].AcquiredRecords, 3)
		}
	}
}
