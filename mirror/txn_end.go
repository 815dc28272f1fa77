package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// endTxns ends the open transactions of a destination partition, which would hold back read_committed readers after a
// cut (H9). If a coordinator knows the transaction, InitProducerId on its transactional id fences the producer, as a
// restart would. A hanging transaction gets an abort marker. It is one that no coordinator counts as open in this
// partition, even if the producer id is known.
func (m *Manager) endTxns(ctx context.Context, topic string, partition int32) error {
	k := partkey.Of(topic, partition)
	open, err := m.openTxns(ctx, k)
	if err != nil || len(open) == 0 {
		return err
	}
	return m.endOpen(ctx, k, open)
}

// abortTxns is like endTxns, but ends only the listed transactions. It reports whether any of them was open.
func (m *Manager) abortTxns(ctx context.Context, k partkey.Key, txns []epoch.Txn) (bool, error) {
	open, err := m.openTxns(ctx, k)
	open = slices.DeleteFunc(open, func(x openProducer) bool {
		return !slices.Contains(txns, epoch.Txn{Producer: x.ProducerID, First: x.CurrentTxnStartOffset})
	})
	if err != nil || len(open) == 0 {
		return false, err
	}
	return true, m.endOpen(ctx, k, open)
}

func (m *Manager) endOpen(ctx context.Context, k partkey.Key, open []openProducer) error {
	topic, partition := k.Topic, k.Partition
	ids := map[int64]bool{}
	for _, x := range open {
		ids[x.ProducerID] = true
	}
	known, err := coordinated(ctx, m.admin, ids)
	// Kafka 2.8 can't name a transaction's id, so each one gets an abort marker. That
	// takes nothing from readers: the records are dead here, or about to be cut.
	if err != nil && m.listsTxns(ctx) {
		return fmt.Errorf("%s on the destination: %w (needs Describe on transactional ids)", partkey.Of(topic, partition), err)
	}

	var still []openProducer // a second look, because a transaction that has just ended seems to hang
	var errs []error
	for _, x := range open {
		d, ok := known[x.ProducerID]
		hanging := !ok || !inTxn(d, x)
		if hanging {
			if still == nil {
				still, err = m.openTxns(ctx, k)
				if err != nil {
					return err
				}
			}
			if !slices.ContainsFunc(still, x.same) {
				continue // It has ended meanwhile, and an abort marker could hit the producer's next transaction.
			}
			err = m.abortMarker(ctx, x)
		} else {
			err = m.fence(ctx, d.TxnID)
		}
		m.log.Info("ended an open transaction", "topic", topic, "partition", partition, "producer_id", x.ProducerID,
			"transactional_id", d.TxnID, "hanging", hanging, "offset", x.CurrentTxnStartOffset, "err", err)
		if err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// listsTxns reports whether the destination's brokers know ListTransactions
// (KIP-664, Kafka 3.0). A broker that doesn't answer counts as one that does.
func (m *Manager) listsTxns(ctx context.Context) bool {
	brokers, _ := m.admin.ApiVersions(ctx) // without an answer the list is empty
	for _, b := range brokers {
		if b.Err == nil {
			if _, known := b.KeyMaxVersion(int16(kmsg.ListTransactions)); !known {
				return false
			}
		}
	}
	return true
}

// openTxns returns the producers whose transactions are open in a partition of the
// destination.
func (m *Manager) openTxns(ctx context.Context, k partkey.Key) ([]openProducer, error) {
	open, failed := describeOpen(ctx, m.client, []partkey.Key{k})
	if err := failed[k]; err != nil {
		return nil, fmt.Errorf("%s on the destination: %w", k, err)
	}
	return open[k], nil
}

func (x openProducer) same(o openProducer) bool {
	return x.ProducerID == o.ProducerID && x.ProducerEpoch == o.ProducerEpoch && x.CurrentTxnStartOffset == o.CurrentTxnStartOffset
}

// fence takes a transactional id over, which ends its transaction.
func (m *Manager) fence(ctx context.Context, id string) error {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = &id
	req.TransactionTimeoutMillis = producers.FenceTimeoutMillis
	req.ProducerID = -1
	req.ProducerEpoch = -1
	resp, err := req.RequestWith(ctx, m.client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if errors.Is(err, kerr.ConcurrentTransactions) {
		return nil // it is being ended; the caller looks again
	}
	if err != nil {
		return fmt.Errorf("end the transaction of transactional id %s (needs Write on it): %w", problem.Quoted(id), err)
	}
	return nil
}

func (m *Manager) abortMarker(ctx context.Context, x openProducer) error {
	set := kadm.TopicsSet{}
	set.Add(x.Topic, x.Partition)
	rs, err := m.admin.WriteTxnMarkers(ctx, kadm.TxnMarkers{
		ProducerID: x.ProducerID, ProducerEpoch: int16(x.ProducerEpoch), CoordinatorEpoch: max(x.CoordinatorEpoch, 0), Topics: set,
	})
	if err != nil {
		return fmt.Errorf("abort a hanging transaction of producer id %d (needs ClusterAction): %w", x.ProducerID, err)
	}
	for _, r := range rs.SortedPartitions() {
		if r.Err != nil {
			return fmt.Errorf("abort a hanging transaction of producer id %d on %s-%d (needs ClusterAction): %w",
				x.ProducerID, r.Topic, r.Partition, r.Err)
		}
	}
	return nil
}
