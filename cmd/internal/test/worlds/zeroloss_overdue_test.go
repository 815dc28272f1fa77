package worlds

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
)

// forgetful is a producer that uses the sequence number of a failed write again, and stamps each try anew, as kafkajs does.
type forgetful struct {
	*twoSites
	txn   *string
	id    int64
	epoch int16
}

func (s *twoSites) forgetful(txn *string) *forgetful {
	p := &forgetful{twoSites: s, txn: txn}
	q := &kmsg.InitProducerIDRequest{TransactionalID: txn, TransactionTimeoutMillis: 600_000, ProducerID: -1, ProducerEpoch: -1}
	a, err := q.RequestWith(s.Context(), p.at(primary))
	require.NoError(s, err)
	require.Zero(s, a.ErrorCode)
	p.id, p.epoch = a.ProducerID, a.ProducerEpoch
	return p
}

func (p *forgetful) at(site string) *kgo.Client {
	return p.client(site, kgo.MaxVersions(kversion.V2_8_0()))
}

// produce gives up after a time. Its request has a timeout of 12 s.
func (p *forgetful) produce(site, value string, patience time.Duration) error {
	if p.txn != nil {
		_, err := (&kmsg.AddPartitionsToTxnRequest{
			TransactionalID: *p.txn,
			ProducerID:      p.id,
			ProducerEpoch:   p.epoch,
			Topics:          []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "t", Partitions: []int32{0}}},
		}).RequestWith(p.Context(), p.at(site))
		require.NoError(p, err)
	}
	ctx, cancel := context.WithTimeout(p.Context(), patience)
	defer cancel()
	b := memlog.Batch{
		Records:       []memlog.Record{{Value: value}},
		Time:          time.Now().UnixMilli(),
		Idempotent:    true,
		Transactional: p.txn != nil,
		Producer:      p.id,
		Epoch:         p.epoch,
	}
	a, err := (&kmsg.ProduceRequest{TransactionID: p.txn, TimeoutMillis: 12_000, Topics: []kmsg.ProduceRequestTopic{{
		Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b.Bytes()}},
	}}}).RequestWith(ctx, p.at(site))
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(a.Topics[0].Partitions[0].ErrorCode)
}

func TestNoOtherRecordIsAcknowledgedUnderTheSequenceOfAHeldWrite(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		patient := s.forgetful(nil)
		hasty := s.forgetful(nil)
		late := s.forgetful(nil)
		s.run(primary, "pause --topic t")
		require.ErrorIs(s, hasty.produce(primary, "first", 300*time.Millisecond), context.DeadlineExceeded)
		for _, site := range []string{primary, primary, standby, standby} {
			require.ErrorIs(s, patient.produce(site, "first", time.Minute),
				kerr.RequestTimedOut, "the retry of an appended batch waits again")
		}
		require.ErrorIs(s, late.produce(standby, "never", time.Minute), kerr.NotEnoughReplicas)
		s.run(primary, "resume --topic t")
		require.NoError(s, s.instances[primary].Stop(time.Minute))
		s.start(primary)
		require.NoError(s, s.instances[primary].AwaitReady(20*time.Second))
		for _, p := range []*forgetful{patient, hasty} {
			for _, site := range []string{primary, standby} {
				require.ErrorIs(s, p.produce(site, "other", time.Minute), kerr.OutOfOrderSequenceNumber, site)
			}
			require.NoError(s, p.produce(standby, "first", time.Minute))
		}
		require.NoError(s, late.produce(standby, "other", time.Minute))
		require.Equal(s, append(s.written, "first", "first", "other"), s.read(primary))
	})
}

func TestTheRecordOfAnAbortedTransactionIsNoRetry(t *testing.T) {
	for name, site := range map[string]string{"at the same front": primary, "at another": standby} {
		t.Run(name, func(t *testing.T) {
			runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
				p, late := s.forgetful(new("app")), s.forgetful(new("late"))
				s.run(primary, "pause --topic t")
				require.ErrorIs(s, p.produce(primary, "same", time.Minute), kerr.RequestTimedOut)
				require.ErrorIs(s, late.produce(primary, "waits", time.Minute),
					kerr.RequestTimedOut, "no write of a transaction is refused")
				s.run(primary, "resume --topic t")
				a, err := (&kmsg.EndTxnRequest{
					TransactionalID: "app",
					ProducerID:      p.id,
					ProducerEpoch:   p.epoch,
				}).RequestWith(s.Context(), p.at(site))
				require.NoError(s, err)
				require.Zero(s, a.ErrorCode)
				require.ErrorIs(s, p.produce(primary, "same", time.Minute), kerr.OutOfOrderSequenceNumber)
			})
		})
	}
}
