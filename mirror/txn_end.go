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

// endTxns ends the open transactions of a partition on the destination, because they would block read_committed consumers after a
// truncation (H9).
//
// If a coordinator tracks the transaction, endTxns sends InitProducerId for its transactional id, which fences the producer as a restart
// would. A hanging transaction gets an abort marker instead. A transaction is hanging if no coordinator counts it as open in this
// partition, even if a coordinator knows the producer id.
func (m *Manager) endTxns(ctx context.Context, topic string, partition int32) error {
	k := partkey.Of(topic, partition)
	open, err := m.openTxns(ctx, k)
	if err != nil || len(open) == 0 {
		return err
	}
	return m.endOpenTxns(ctx, k, open)
}

// abortTxns ends the listed transactions in a partition of the destination, if they are still open. It fences their producers, or writes an
// abort marker for a hanging transaction. It reports whether any of them was open.
func (m *Manager) abortTxns(ctx context.Context, k partkey.Key, txns []epoch.Txn) (bool, error) {
	open, err := m.openTxns(ctx, k)
	open = slices.DeleteFunc(open, func(x openProducer) bool {
		return !slices.Contains(txns, epoch.Txn{Producer: x.ProducerID, First: x.CurrentTxnStartOffset})
	})
	if err != nil || len(open) == 0 {
		return false, err
	}
	return true, m.endOpenTxns(ctx, k, open)
}

func (m *Manager) endOpenTxns(ctx context.Context, k partkey.Key, open []openProducer) error {
	topic, partition := k.Topic, k.Partition
	ids := map[int64]bool{}
	for _, x := range open {
		ids[x.ProducerID] = true
	}
	known, err := describeTxns(ctx, m.admin, ids)
	// Normally a transaction is ended by fencing its producer, which needs the transactional id. Kafka 2.8 can't report that id, so the
	// error is ignored, and each transaction gets an abort marker instead. Consumers lose nothing, because Lockstep has truncated these
	// records already, or is about to.
	if err != nil && m.supportsListTxns(ctx) {
		return fmt.Errorf("%s on the destination: %w (needs Describe on transactional ids)", partkey.Of(topic, partition), err)
	}

	// A transaction that has just ended looks like a hanging one, because its coordinator no longer counts it as open. So the partition's
	// open transactions are requested a second time, into the variable below, before any abort marker is written.
	var still []openProducer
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
				continue // The transaction has ended meanwhile, and an abort marker could hit the producer's next transaction.
			}
			err = m.writeAbortMarker(ctx, x)
		} else {
			err = m.fenceProducer(ctx, d.TxnID)
		}
		m.log.Info("ended an open transaction", "topic", topic, "partition", partition, "producer_id", x.ProducerID,
			"transactional_id", d.TxnID, "hanging", hanging, "offset", x.CurrentTxnStartOffset, "err", err)
		if err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// supportsListTxns reports whether the destination's brokers support ListTransactions (KIP-664, Kafka 3.0). A broker that doesn't respond
// is assumed to support it.
func (m *Manager) supportsListTxns(ctx context.Context) bool {
	brokers, _ := m.admin.ApiVersions(ctx) // Without a response, the list is empty.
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
	open, failed := describeOpenProducers(ctx, m.client, []partkey.Key{k})
	if err := failed[k]; err != nil {
		return nil, fmt.Errorf("%s on the destination: %w", k, err)
	}
	return open[k], nil
}

func (x openProducer) same(o openProducer) bool {
	return x.ProducerID == o.ProducerID && x.ProducerEpoch == o.ProducerEpoch && x.CurrentTxnStartOffset == o.CurrentTxnStartOffset
}

// fenceProducer sends InitProducerId for a transactional id, which fences its producer and ends its open transaction.
func (m *Manager) fenceProducer(ctx context.Context, id string) error {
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
		return nil // The transaction is being ended, and the caller will check again.
	}
	if err != nil {
		return fmt.Errorf("end the transaction of transactional id %s (needs Write on it): %w", problem.Quoted(id), err)
	}
	return nil
}

func (m *Manager) writeAbortMarker(ctx context.Context, x openProducer) error {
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
