//go:build long

package e2e_test

import (
	"context"
	be "encoding/binary"
	"fmt"
	"hash/crc32"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// askBroker sends one request, of at most a version, to a cluster of one broker.
func askBroker[R kmsg.Response](ctx context.Context, t *testing.T, at string, q kmsg.Request, version int16) R {
	t.Helper()
	c, err := oracle.DialAny(ctx, at)
	require.NoError(t, err)
	defer c.Close()
	r, err := c.Do(ctx, q, version)
	require.NoError(t, err)
	return r.(R)
}

func shownTopicID(ctx context.Context, t *testing.T, at, topic string) [16]byte {
	t.Helper()
	r := askBroker[*kmsg.MetadataResponse](ctx, t, at, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}, 12)
	require.NotZero(t, r.Topics[0].TopicID)
	return r.Topics[0].TopicID
}

func newProducerID(ctx context.Context, t *testing.T, at string, txnID *string) (id int64) {
	t.Helper()
	q := &kmsg.InitProducerIDRequest{TransactionalID: txnID, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1}
	require.NoError(t, oracle.Retry(ctx, func() error {
		r := askBroker[*kmsg.InitProducerIDResponse](ctx, t, at, q, 4)
		id = r.ProducerID
		return kerr.ErrorForCode(r.ErrorCode)
	}))
	return id
}

func (s moveSites) producerIDs(ctx context.Context, t *testing.T) {
	const topic, bare = "move-ids", "bare"
	source := s.a.Cluster.Bootstrap()
	broker := s.b.Cluster.Bootstrap()
	here := s.b.Bootstrap()
	now := time.Now().UnixMilli()
	batch := func(id int64, sequence uint32, value string) []byte {
		b := content.Batch(now, "k", value)
		be.BigEndian.PutUint64(b[43:], uint64(id))
		be.BigEndian.PutUint16(b[51:], 0)
		be.BigEndian.PutUint32(b[53:], sequence)
		be.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
		return b
	}
	send := func(at, topic string, id int64, sequence uint32, value string) int64 {
		offset, err := content.Produce(ctx, at, topic, 0, batch(id, sequence, value))
		require.NoError(t, err)
		return offset
	}
	held := func(at, topic string) (values string) {
		recs, err := oracle.Dump(ctx, at, topic, 0, oracle.ReadCommitted)
		require.NoError(t, err)
		for _, r := range recs {
			values += string(r.Value) + " "
		}
		return values
	}
	local := newProducerID(ctx, t, here, nil)
	number := local & (1<<36 - 1) // what the broker gave, and the source gives too
	require.NotEqual(t, number, local)
	require.Less(t, local, int64(1)<<53)

	// This is what a broker does with two producers of one id.
	require.NoError(t, content.CreateTopic(ctx, broker, bare, 1, nil))
	require.Equal(t, send(broker, bare, number, 0, "local"), send(broker, bare, number, 0, "moved"))
	require.Equal(t, "local ", held(broker, bare), "the second record is acknowledged and lost")

	s.create(ctx, t, topic)
	send(source, topic, number, 0, "m0")
	send(source, topic, number, 1, "m1")
	early := moveClient(t, here, kgo.ClientID("early"))
	for range 3 {
		require.ErrorIs(t, early.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr(), kerr.PolicyViolation)
	}
	require.Regexp(t, `write was refused.*client_id=early error=POLICY_VIOLATION.*read-only until it is failed over`, s.b.Log())
	require.Equal(t, 1, strings.Count(s.b.Log(), "client_id=early error=POLICY_VIOLATION"))
	moveVerb(ctx, s.b, "stop", topic)
	send(source, topic, number, 2, "m2") // too late to be mirrored

	for i := range uint32(3) {
		require.EqualValues(t, 2+i, send(here, topic, local, i, fmt.Sprint("l", i)))
	}
	overtaking := func(at, topic string, id int64) error { // W17
		return kerr.ErrorForCode(askBroker[*kmsg.ProduceResponse](ctx, t, at, &kmsg.ProduceRequest{
			Acks:          -1,
			TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{{
				Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch(id, 3, "m3")}},
			}},
		}, 11).Topics[0].Partitions[0].ErrorCode)
	}
	require.NoError(t, overtaking(broker, bare, number+1), "a broker takes any first sequence")
	require.ErrorIs(t, overtaking(here, topic, number), kerr.NotLeaderForPartition)
	for range 2 {
		require.EqualValues(t, 1, send(here, topic, number, 1, "m1"), "it was mirrored")
		require.EqualValues(t, 5, send(here, topic, number, 2, "m2"))
	}
	require.Equal(t, "m0 m1 l0 l1 l2 m2 ", held(here, topic))

	// Both ids of the topic are accepted, and a response has the id that the request had.
	require.Equal(t, shownTopicID(ctx, t, source, topic), shownTopicID(ctx, t, here, topic))
	for i, id := range [][16]byte{shownTopicID(ctx, t, source, topic), shownTopicID(ctx, t, broker, topic)} {
		r := askBroker[*kmsg.ProduceResponse](ctx, t, here, &kmsg.ProduceRequest{
			Acks:          -1,
			TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{{
				TopicID: id, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: content.Batch(now, "k", "by id")}},
			}},
		}, 13)
		require.Equal(t, id, r.Topics[0].TopicID)
		require.EqualValues(t, 6+i, r.Topics[0].Partitions[0].BaseOffset)
		m := askBroker[*kmsg.MetadataResponse](ctx, t, here, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{TopicID: id}}}, 12)
		require.Equal(t, id, m.Topics[0].TopicID)
		require.Equal(t, new(topic), m.Topics[0].Topic)
	}
}

// A commit that reaches this cluster succeeds exactly if its transaction is here, in both protocols of transactions.
func (s moveSites) commits(ctx context.Context, t *testing.T) {
	const topic = "move-commits"
	here := s.b.Bootstrap()
	s.create(ctx, t, topic)
	begin := func(name string, version int16, committed bool) *kmsg.EndTxnRequest {
		opts := []kgo.Opt{kgo.TransactionalID(name), kgo.TransactionTimeout(7 * time.Minute)}
		if version < 5 {
			opts = append(opts, kgo.MaxVersions(kversion.V3_5_0()))
		}
		cl := moveClient(t, s.a.Cluster.Bootstrap(), opts...)
		r := &kgo.Record{Topic: topic}
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(ctx, r).FirstErr())
		if committed {
			require.NoError(t, cl.EndTransaction(ctx, kgo.TryCommit))
			s.b.WaitPosition(ctx, topic, 0, r.Offset+2)
		}
		return &kmsg.EndTxnRequest{Version: version, TransactionalID: name, ProducerID: r.ProducerID, ProducerEpoch: r.ProducerEpoch}
	}
	endTxn := func(q *kmsg.EndTxnRequest, commit bool, want error) *kmsg.EndTxnResponse {
		t.Helper()
		q.Commit = commit
		r := askBroker[*kmsg.EndTxnResponse](ctx, t, here, q, q.Version)
		require.Equal(t, want, kerr.ErrorForCode(r.ErrorCode), q.TransactionalID)
		return r
	}
	doneOld, done := begin("done-old", 3, true), begin("done", 5, true)
	openOld := begin("open-old", 3, false)
	open := begin("open", 5, false)
	zombie := begin("zombie", 5, false)
	// A failback had ended a transaction of this producer here.
	back := begin("back", 5, false)
	askBroker[*kmsg.InitProducerIDResponse](ctx, t, here, &kmsg.InitProducerIDRequest{
		TransactionalID: &back.TransactionalID, TransactionTimeoutMillis: producers.FenceTimeoutMillis, ProducerID: -1, ProducerEpoch: -1,
	}, 4)
	s.b.CLI(ctx, "stop", "--topic", topic)
	s.b.WaitState(ctx, topic, 1, "STOPPED")

	endTxn(doneOld, true, nil)
	endTxn(done, true, nil)
	endTxn(openOld, true, kerr.UnknownProducerID)
	endTxn(openOld, false, nil)
	endTxn(open, true, kerr.UnknownProducerID)
	next := endTxn(open, false, nil)
	d := askBroker[*kmsg.DescribeTransactionsResponse](ctx, t, here,
		&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{"open"}}, 0)
	require.Equal(t, next.ProducerID, d.TransactionStates[0].ProducerID)
	require.EqualValues(t, 7*60_000, d.TransactionStates[0].TimeoutMillis, "the timeout is the one it had at the source")

	endTxn(back, false, nil)
	newProducerID(ctx, t, here, &zombie.TransactionalID) // its successor starts here
	endTxn(zombie, false, kerr.ProducerFenced)
	endTxn(&kmsg.EndTxnRequest{Version: 5, TransactionalID: "never seen", ProducerID: 99_999}, true, kerr.InvalidProducerIDMapping)
}
