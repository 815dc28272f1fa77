package switched

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func frameOf(q kmsg.Request) []byte {
	return q.AppendTo(protocol.AppendRequestHeader(nil, q.Key(), q.GetVersion(), 1, []byte("test")))
}

func TestDontWait(t *testing.T) {
	for v := int16(4); v <= protocol.MaxVersion(protocol.KeyFetch); v++ {
		q := proxytest.FetchOne(v, "t", [16]byte{1}, 5, 100)
		q.MaxWaitMillis = 500
		frame := frameOf(q)
		require.True(t, ClearMaxWait(frame))
		q.MaxWaitMillis = 0
		require.Equal(t, frameOf(q), frame, "v%d", v)
	}
}

func TestNewLeaderInAFetchIsRaisedW11(t *testing.T) {
	p := kmsg.NewFetchResponseTopicPartition()
	p.CurrentLeader.LeaderID = 2
	p.CurrentLeader.LeaderEpoch = 5
	p.RecordBatches = proxytest.Dense(t, 0, 3, 1)
	a := &kmsg.FetchResponse{Version: 16, Topics: []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{p}}}}
	edit := NewReturnHandler(1000, false, nil).EditRequest(protocol.RequestHeader{Key: protocol.KeyFetch, Version: 16}, false, nil)
	got, err := edit(a.AppendTo(nil))
	require.NoError(t, err)
	a.Topics[0].Partitions[0].CurrentLeader.LeaderEpoch = 1005
	require.Equal(t, a.AppendTo(nil), got)
}

// No request causes a panic, and each one of a transaction that can be read gets a response that can be read.
func FuzzRequests(f *testing.F) {
	for _, q := range []kmsg.Request{
		proxytest.ProduceReq(-1, map[string][]byte{"t": proxytest.Idempotent(proxytest.Dense(f, 0, 1, 1), 7)}),
		proxytest.FetchOne(12, "t", [16]byte{}, 0, 1),
		&kmsg.InitProducerIDRequest{Version: 4, TransactionalID: new("x")},
		&kmsg.AddPartitionsToTxnRequest{Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Partitions: []int32{1}}}},
		&kmsg.AddOffsetsToTxnRequest{Version: 3},
		&kmsg.TxnOffsetCommitRequest{
			Version: 6,
			Topics:  []kmsg.TxnOffsetCommitRequestTopic{{Partitions: make([]kmsg.TxnOffsetCommitRequestTopicPartition, 1)}},
		},
		&kmsg.EndTxnRequest{Version: 5},
	} {
		f.Add(frameOf(q))
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		ClearMaxWait(bytes.Clone(frame))
		hdr, err := protocol.ParseRequestHeader(frame)
		if err != nil {
			return
		}
		NewReturnHandler(5, true, nil).EditRequest(hdr, false, bytes.Clone(frame[hdr.HeaderLen:]))
		if !transactional(hdr) {
			return
		}
		if q, err := readRequest(hdr, frame); err == nil {
			require.NoError(t, protocol.DecodeBody(hdr.Version, q.responseBody(49), kmsg.ResponseForKey(hdr.Key)))
		}
	})
}

func TestAnAdoptionWithTheClientsOwnIdentityIsNoStartHere(t *testing.T) {
	client := txnnote.Identity{ID: 103}
	require.True(t, startedOnThisCluster(client, &producers.Holder{ProducerID: 103, TimeoutMillis: unknownTimeoutMillis}))
	require.False(t, startedOnThisCluster(client, &producers.Holder{ProducerID: 103, TimeoutMillis: taggedTimeout(unknownTimeoutMillis)}))
	require.False(t, startedOnThisCluster(client, &producers.Holder{ProducerID: 104, TimeoutMillis: unknownTimeoutMillis}))
}

func TestSessionless(t *testing.T) {
	for q := (&kmsg.FetchRequest{Version: fetchWithSession, ReplicaID: -1, SessionID: -1}); q.Version <= q.MaxVersion(); q.Version++ {
		for q.SessionEpoch = -1; q.SessionEpoch <= 1; q.SessionEpoch++ {
			frame := kmsg.NewRequestFormatter().AppendRequest(nil, q, 1)[protocol.FrameSizeLen:]
			for n := range len(frame) + 1 {
				sessionless, known := Sessionless(frame[:n])
				require.True(t, known || n < len(frame))
				require.Equal(t, known && q.SessionEpoch < 0, sessionless)
			}
		}
	}
}
