package world

import (
	"encoding/binary"
	"hash/crc32"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const facts = "facts" // the topic, and the transactional id

// producer sends a transactional producer's requests by hand, as one without KIP-890 would.
type producer struct {
	testing.TB
	cl    *kgo.Client
	id    int64
	epoch int16
}

// settled repeats a request while the broker is not ready for it.
func (p *producer) settled(try func() (code int16, _ error)) error {
	p.Helper()
	for range 600 {
		code, err := try()
		require.NoError(p, err)
		refusal := kerr.TypedErrorForCode(code)
		tryAgain := refusal != nil && (refusal.Retriable || refusal == kerr.ConcurrentTransactions)
		if !tryAgain {
			return kerr.ErrorForCode(code)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return kerr.RequestTimedOut
}

func (p *producer) init() error {
	return p.settled(func() (int16, error) {
		r, err := (&kmsg.InitProducerIDRequest{
			TransactionalID:          new(facts),
			TransactionTimeoutMillis: 59997,
			ProducerID:               p.id,
			ProducerEpoch:            p.epoch,
		}).RequestWith(p.Context(), p.cl)
		if err != nil {
			return 0, err
		}
		if r.ErrorCode == 0 {
			p.id, p.epoch = r.ProducerID, r.ProducerEpoch
		}
		return r.ErrorCode, nil
	})
}

func (p *producer) begin() error {
	return p.settled(func() (int16, error) {
		r, err := (&kmsg.AddPartitionsToTxnRequest{
			TransactionalID: facts,
			ProducerID:      p.id,
			ProducerEpoch:   p.epoch,
			Topics:          []kmsg.AddPartitionsToTxnRequestTopic{{Topic: facts, Partitions: []int32{0}}},
		}).RequestWith(p.Context(), p.cl)
		if err != nil {
			return 0, err
		}
		return r.Topics[0].Partitions[0].ErrorCode, nil
	})
}

func (p *producer) write(sequence int32) error { return p.writeTo(facts, new(facts), sequence) }

// writeTo writes without a transaction if transactionalID is nil.
func (p *producer) writeTo(topic string, transactionalID *string, sequence int32) error {
	var attributes int16
	if transactionalID != nil {
		attributes = 0x10
	}
	record := kmsg.Record{Value: []byte("x")}
	record.Length = int32(len(record.AppendTo(nil)) - 1)
	now := time.Now().UnixMilli()
	b := (&kmsg.RecordBatch{
		Magic: 2, Attributes: attributes, FirstTimestamp: now, MaxTimestamp: now,
		ProducerID: p.id, ProducerEpoch: p.epoch, FirstSequence: sequence, NumRecords: 1, Records: record.AppendTo(nil),
	}).AppendTo(nil)
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return p.settled(func() (int16, error) {
		r, err := (&kmsg.ProduceRequest{
			TransactionID: transactionalID, Acks: -1, TimeoutMillis: 30000,
			Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b}}}},
		}).RequestWith(p.Context(), p.cl)
		if err != nil {
			return 0, err
		}
		return r.Topics[0].Partitions[0].ErrorCode, nil
	})
}

func (p *producer) described() kadm.DescribedTransaction {
	all, err := kadm.NewClient(p.cl).DescribeTransactions(p.Context(), facts)
	require.NoError(p, err)
	return all[facts]
}

// commit returns when the marker is written.
func (p *producer) commit() {
	require.NoError(p, p.settled(func() (int16, error) {
		r, err := (&kmsg.EndTxnRequest{
			TransactionalID: facts,
			ProducerID:      p.id,
			ProducerEpoch:   p.epoch,
			Commit:          true,
		}).RequestWith(p.Context(), p.cl)
		if err != nil {
			return kerr.ConcurrentTransactions.Code, err
		}
		if r.ErrorCode == 0 && p.described().State != "CompleteCommit" {
			return kerr.ConcurrentTransactions.Code, nil // The marker is not written yet, and this code makes settled try again.
		}
		return r.ErrorCode, nil
	}))
}

// coordinatorFacts checks what coordinator.go adds to kfake, and returns the id's last holder.
func coordinatorFacts(t testing.TB, cl *kgo.Client) *producer {
	adm := kadm.NewClient(cl)
	_, err := adm.CreateTopic(t.Context(), 1, 1, nil, facts)
	require.NoError(t, err)
	p := &producer{TB: t, cl: cl, id: math.MaxInt64}
	require.NoError(t, p.init(), "an unknown transactional id is granted to any identity")
	require.Less(t, p.id, int64(10_000))
	d := p.described()
	require.Equal(t, []any{"Empty", int64(-1), int32(59997)}, []any{d.State, d.StartTimestamp, d.TimeoutMillis})

	stranger := &producer{TB: t, cl: cl, id: p.id + 1}
	require.ErrorIs(t, stranger.begin(), kerr.InvalidProducerIDMapping)
	require.ErrorIs(t, stranger.init(), kerr.ProducerFenced)

	require.NoError(t, p.begin())
	require.NoError(t, p.write(0))
	require.NoError(t, p.write(1))
	began := p.described().StartTimestamp
	require.Positive(t, began)
	p.commit()
	require.Equal(t, began, p.described().StartTimestamp)
	found, err := adm.DescribeProducers(t.Context(), kadm.TopicsSet{facts: {0: {}}})
	require.NoError(t, err)
	wrote := found[facts].Partitions[0].ActiveProducers[p.id]
	require.Equal(t, []any{int32(1), int64(-1)}, []any{wrote.LastSequence, wrote.CurrentTxnStartOffset})

	successor := &producer{TB: t, cl: cl, id: -1, epoch: -1}
	require.NoError(t, successor.init())
	require.ErrorIs(t, p.init(), kerr.ProducerFenced)
	require.ErrorIs(t, p.write(2), kerr.InvalidProducerEpoch)
	require.Equal(t, "Empty", p.described().State)

	_, err = adm.CreateTopics(t.Context(), 1, 1, nil, "ahead", "behind")
	require.NoError(t, err)
	before := &producer{TB: t, cl: cl, id: 20_000}
	after := &producer{TB: t, cl: cl, id: 20_000, epoch: 1}
	require.NoError(t, after.writeTo("ahead", nil, 0))
	require.NoError(t, before.writeTo("behind", nil, 0), "each partition has its own epoch of an idempotent producer")
	require.ErrorIs(t, before.writeTo("ahead", nil, 1), kerr.InvalidProducerEpoch)
	return successor
}

// markerFacts checks that under KIP-890 a marker has the epoch after that of its records, and that a successor's is not taken for that.
func markerFacts(t testing.TB, client func(...kgo.Opt) *kgo.Client) {
	const topic = "markers"
	cl := client(kgo.TransactionalID(topic), kgo.ConsumeTopics(topic), kgo.KeepControlRecords())
	_, err := kadm.NewClient(cl).CreateTopic(t.Context(), 1, 1, nil, topic)
	require.NoError(t, err)
	for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: topic}).FirstErr())
		require.NoError(t, cl.EndTransaction(t.Context(), end))
	}
	var epochs []int16
	for len(epochs) < 4 {
		cl.PollFetches(t.Context()).EachRecord(func(r *kgo.Record) { epochs = append(epochs, r.ProducerEpoch) })
	}
	require.Equal(t, []int16{0, 1, 1, 2}, epochs)

	id, epoch, err := cl.ProducerID(t.Context())
	require.NoError(t, err)
	_, _, err = client(kgo.TransactionalID(topic)).ProducerID(t.Context())
	require.NoError(t, err)
	r, err := (&kmsg.EndTxnRequest{TransactionalID: topic, ProducerID: id, ProducerEpoch: epoch}).RequestWith(t.Context(), cl)
	require.NoError(t, err)
	require.Equal(t, kerr.ProducerFenced.Code, r.ErrorCode)
}

func TestCoordinator(t *testing.T) {
	Run(t, Options{}, func(w *World) {
		c := w.Cluster(ClusterOptions{ID: "fake", IP: "127.0.0.1", Brokers: 1})
		coordinatorFacts(w.T, w.Client(w.Net.Host("", "test"), c.Addr(0), kgo.MaxVersions(kversion.V3_7_0())))
		markerFacts(w.T, func(opts ...kgo.Opt) *kgo.Client { return w.Client(w.Net.Host("", "test"), c.Addr(0), opts...) })
	})
}
