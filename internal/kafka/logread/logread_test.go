package logread

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// broker responds to every request with a function.
type broker func(kmsg.Request) kmsg.Response

func (b broker) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	return b(req), nil
}

func fetched(a kmsg.FetchResponseTopicPartition) kmsg.Response {
	return &kmsg.FetchResponse{Topics: []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{a}}}}
}

// tieredLog is a log with high watermark 100.
type tieredLog struct {
	local, last int64 // where the local log begins, and where records end
	takes       int32 // the wait in ms that a remote read needs
	throttled   int   // so many responses are throttled first
}

func (l *tieredLog) answer(req kmsg.Request) kmsg.Response {
	q, ok := req.(*kmsg.FetchRequest)
	if !ok {
		return &kmsg.ListOffsetsResponse{
			Version: 8,
			Topics:  []kmsg.ListOffsetsResponseTopic{{Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: l.local}}}},
		}
	}
	l.throttled--
	if l.throttled >= 0 {
		return &kmsg.FetchResponse{ThrottleMillis: 1}
	}
	a := kmsg.NewFetchResponseTopicPartition()
	a.HighWatermark = 100
	if at := q.Topics[0].Partitions[0].FetchOffset; at < l.last && (at >= l.local || q.MaxWaitMillis >= l.takes) {
		a.RecordBatches = []byte{byte(at)}
	}
	return fetched(a)
}

func TestFetchKnowsAnEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct {
			log  tieredLog
			want []byte
			err  error
		}{
			"throttled":      {tieredLog{last: 100, throttled: 3}, []byte{7}, nil},
			"late":           {tieredLog{local: 50, last: 100, takes: 900}, []byte{7}, nil},
			"all is remote":  {tieredLog{local: 100, last: 100, takes: 900}, []byte{7}, nil},
			"never":          {tieredLog{local: 100, last: 100, takes: 1 << 30}, nil, ErrWithheld},
			"a cleaned tail": {tieredLog{last: 5}, nil, nil},
		} {
			a, err := Fetch(t.Context(), broker(c.log.answer), Query{}, 7)
			require.ErrorIs(t, err, c.err, name)
			if err == nil {
				require.Equal(t, c.want, a.RecordBatches, name)
			}
		}
	})
}

// batchAt returns a batch that takes the ten offsets from base on. The cleaner has removed its records.
func batchAt(base int64) []byte {
	b := (&kmsg.RecordBatch{FirstOffset: base, Magic: 2, LastOffsetDelta: 9, ProducerID: -1}).AppendTo(nil)
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	return b
}

// oldLeader is a broker without tiered storage. It responds with at most two batches and the beginning of a third.
type oldLeader struct {
	bases        []int64
	high, stable int64
	spoil        func(from int64, records []byte) []byte
}

func (l oldLeader) answer(req kmsg.Request) kmsg.Response {
	q, ok := req.(*kmsg.FetchRequest)
	if !ok {
		return &kmsg.ListOffsetsResponse{Version: 7}
	}
	a := kmsg.NewFetchResponseTopicPartition()
	a.HighWatermark, a.LastStableOffset = l.high, l.stable
	from, end := q.Topics[0].Partitions[0].FetchOffset, l.high
	if q.IsolationLevel != 0 {
		end = l.stable
	}
	for _, base := range l.bases {
		if from < base+10 && base < end {
			a.RecordBatches = append(a.RecordBatches, batchAt(base)...)
		}
	}
	a.RecordBatches = a.RecordBatches[:min(len(a.RecordBatches), 2*protocol.BatchHeaderSize+30)]
	if l.spoil != nil {
		a.RecordBatches = l.spoil(from, a.RecordBatches)
	}
	return fetched(a)
}

func TestOnlyAProvenEndEndsARead(t *testing.T) {
	all := []int64{0, 10, 20, 30, 40}
	at20 := func(f func([]byte) []byte) func(int64, []byte) []byte {
		return func(from int64, records []byte) []byte {
			if from == 20 {
				return f(records)
			}
			return records
		}
	}
	for name, c := range map[string]struct {
		leader    oldLeader
		committed bool
		from, to  int64
		want      []int64
		err       error
	}{
		"the whole log":                 {leader: oldLeader{all, 50, 50, nil}, to: 50, want: all},
		"from and to inside batches":    {leader: oldLeader{all, 50, 50, nil}, from: 15, to: 31, want: all[1:4]},
		"to in a gap":                   {leader: oldLeader{[]int64{0, 40}, 50, 50, nil}, to: 30, want: all[:1]},
		"a cleaned tail":                {leader: oldLeader{all[:3], 50, 50, nil}, to: 50, want: all[:3]},
		"an open transaction is read":   {leader: oldLeader{all, 50, 20, nil}, to: 50, want: all},
		"a high watermark that lags":    {leader: oldLeader{all, 30, 30, nil}, to: 50, want: all[:3], err: kerr.OffsetNotAvailable},
		"it lags behind a cleaned tail": {leader: oldLeader{all[:1], 30, 30, nil}, to: 50, want: all[:1], err: kerr.OffsetNotAvailable},
		"a stable offset that lags": {
			leader:    oldLeader{all, 50, 20, nil},
			committed: true,
			to:        50,
			want:      all[:2],
			err:       kerr.OffsetNotAvailable,
		},
		"records are held back": {
			leader: oldLeader{all, 50, 50, at20(func([]byte) []byte { return nil })}, to: 50, want: all[:2], err: ErrWithheld,
		},
		"only a part of a batch": {
			leader: oldLeader{all, 50, 50, at20(func(b []byte) []byte { return b[:30] })}, to: 50, want: all[:2], err: kconn.ErrBadResponse,
		},
		"only an earlier batch": {
			leader: oldLeader{all, 50, 50, at20(func([]byte) []byte { return batchAt(10) })},
			to:     50,
			want:   all[:2],
			err:    kconn.ErrBadResponse,
		},
		"an unreadable batch": {
			leader: oldLeader{all, 50, 50, at20(func(b []byte) []byte { b[16] = 1; return b })}, to: 50, want: all[:2], err: ErrBroken,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []int64
				err := Each(c.from, c.to, func(from int64) (Chunk, error) {
					return Read(t.Context(), broker(c.leader.answer), Query{Committed: c.committed}, from, c.to)
				}, func(b protocol.Batch, _ bool) error {
					got = append(got, b.BaseOffset())
					return nil
				})
				require.ErrorIs(t, err, c.err)
				require.Equal(t, errors.Is(c.err, kerr.OffsetNotAvailable), kerr.IsRetriable(err))
				require.Equal(t, c.want, got)
			})
		})
	}
}

func TestOffsetsReturnsEveryPartitionInOrder(t *testing.T) {
	var asked *kmsg.ListOffsetsRequest
	b := broker(func(req kmsg.Request) kmsg.Response {
		asked = req.(*kmsg.ListOffsetsRequest)
		return &kmsg.ListOffsetsResponse{Topics: []kmsg.ListOffsetsResponseTopic{
			{Topic: "b", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{ErrorCode: kerr.NotLeaderForPartition.Code}}},
			{Topic: "a", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Partition: 1, Offset: -1}, {Offset: 7, LeaderEpoch: 3}}},
		}}
	})
	parts := []Target{{Topic: "a", Epoch: 3}, {Topic: "b"}, {Topic: "a", Partition: 1}, {Topic: "c"}}
	got, err := Offsets(t.Context(), b, HighWatermark, parts...)
	require.NoError(t, err)
	require.Len(t, asked.Topics, 3, "a topic is named once")
	require.EqualValues(t, 3, asked.Topics[0].Partitions[0].CurrentLeaderEpoch)
	require.Equal(t, Offset{Offset: 7, Epoch: 3}, got[0])
	for i, want := range []error{kerr.NotLeaderForPartition, ErrNoOffset, kconn.ErrBadResponse} {
		require.ErrorIs(t, got[i+1].Err, want)
		require.EqualValues(t, -1, got[i+1].Offset)
	}

	for m, want := range map[OffsetSpec][3]int64{HighWatermark: {-1, 0, -1}, Start: {-1, 0, -2}, Stable: {-1, 1, -1}, LogEnd: {-2, 0, -1}} {
		_, err := OffsetOf(t.Context(), b, m, parts[0])
		require.NoError(t, err)
		require.Equal(t, want, [3]int64{int64(asked.ReplicaID), int64(asked.IsolationLevel), asked.Topics[0].Partitions[0].Timestamp})
	}
}
