package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// An open transaction on the source blocks the mirroring of its partition, so consumers of the copy see nothing beyond the last stable
// offset. If the transaction stays open, the mirror requests its details from the source, for `lockstep describe` and `lockstep status`.
const (
	txnLookupEvery   = 3 * time.Second  // the pause between two lookups
	txnLookupBackoff = time.Minute      // the pause after a lookup that failed
	txnLookupTimeout = 10 * time.Second // how long to wait for a response
	txnLookupMax     = 200              // the maximum number of partitions in one lookup
)

// watchOpenTxns regularly looks up the source's open transactions that block mirrored partitions. It does so less often after a failed
// lookup, for example if the source is older than Kafka 2.8 or Lockstep's user lacks the right.
func (s *runningMirror) watchOpenTxns(ctx context.Context) error {
	loggedErr := ""
	pause := txnLookupEvery
	for ctx.Err() == nil {
		backoff.Sleep(ctx, pause)
		pause = txnLookupEvery
		blocked := s.engine.BlockedByTxns(txnLookupMax)
		if len(blocked) == 0 {
			continue
		}
		err := lookUpTxns(ctx, s.client, blocked)
		text := ""
		if err != nil && ctx.Err() == nil {
			pause = txnLookupBackoff
			text = err.Error()
			if text != loggedErr {
				s.log.Warn("the source doesn't say which transactions are open", "err", err, "cause", fault.Code(err))
			}
		}
		loggedErr = text
	}
	return nil
}

// lookUpTxns requests the partitions' open transactions from the source, and passes each partition's result to its callback. It returns the
// first error.
func lookUpTxns(ctx context.Context, cl *kgo.Client, blocked map[partkey.Key]engine.OpenTxnsCallback) error {
	ctx, cancel := context.WithTimeout(ctx, txnLookupTimeout)
	defer cancel()
	keys := slices.SortedFunc(maps.Keys(blocked), func(a, b partkey.Key) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	open, failed := describeOpenProducers(ctx, cl, keys)
	ids := map[int64]bool{}
	for _, xs := range open {
		for _, x := range xs {
			ids[x.ProducerID] = true
		}
	}
	txns, listErr := describeTxns(ctx, kadm.NewClient(cl), ids)
	var first error
	for _, k := range keys {
		err := failed[k]
		if err == nil {
			err = listErr
		}
		if first == nil {
			first = err
		}
		blocked[k](openTxnsOf(open[k], txns, listErr == nil), err)
	}
	return first
}

// openProducer is a producer that has an open transaction in a partition, as DescribeProducers reports it. It is used to report the
// transaction or to abort it.
type openProducer struct {
	partkey.Key
	kmsg.DescribeProducersResponseTopicPartitionActiveProducer
}

// describeOpenProducers requests the open transactions from the partitions' leaders. It avoids kadm, which fails the whole call if the user
// may not read one of the topics.
func describeOpenProducers(
	ctx context.Context,
	cl *kgo.Client,
	keys []partkey.Key,
) (open map[partkey.Key][]openProducer, failed map[partkey.Key]error) {
	open = map[partkey.Key][]openProducer{}
	failed = map[partkey.Key]error{}
	topics := map[string][]int32{}
	for _, k := range keys {
		topics[k.Topic] = append(topics[k.Topic], k.Partition)
		failed[k] = errors.New("describe its producers: no answer")
	}
	req := kmsg.NewPtrDescribeProducersRequest()
	for _, t := range sortedKeys(topics) {
		rt := kmsg.NewDescribeProducersRequestTopic()
		rt.Topic = t
		rt.Partitions = topics[t]
		req.Topics = append(req.Topics, rt)
	}
	for _, shard := range cl.RequestSharded(ctx, req) {
		if shard.Err != nil {
			sent, _ := shard.Req.(*kmsg.DescribeProducersRequest)
			if sent == nil {
				sent = req
			}
			for _, t := range sent.Topics {
				for _, p := range t.Partitions {
					failed[partkey.Of(t.Topic, p)] = fmt.Errorf("describe its producers (needs Kafka 2.8 or later): %w", shard.Err)
				}
			}
			continue
		}
		for _, t := range shard.Resp.(*kmsg.DescribeProducersResponse).Topics {
			for _, p := range t.Partitions {
				k := partkey.Of(t.Topic, p.Partition)
				delete(failed, k)
				if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
					failed[k] = fmt.Errorf("describe its producers (needs Read on the topic): %w", err)
				}
				for _, x := range p.ActiveProducers {
					if x.CurrentTxnStartOffset >= 0 {
						open[k] = append(open[k], openProducer{k, x})
					}
				}
			}
		}
	}
	return open, failed
}

// describeTxns returns the transactions that a cluster's coordinators have for the given producer ids.
func describeTxns(ctx context.Context, adm *kadm.Client, ids map[int64]bool) (map[int64]kadm.DescribedTransaction, error) {
	out := map[int64]kadm.DescribedTransaction{}
	if len(ids) == 0 {
		return out, nil
	}
	list := make([]int64, 0, len(ids))
	for id := range ids {
		list = append(list, id)
	}
	listed, err := adm.ListTransactions(ctx, list, nil)
	if err != nil {
		return out, fmt.Errorf("list its transactions: %w", err)
	}
	if len(listed) == 0 {
		return out, nil
	}
	for _, t := range listed {
		out[t.ProducerID] = kadm.DescribedTransaction{TxnID: t.TxnID, State: t.State}
	}
	described, err := adm.DescribeTransactions(ctx, listed.TransactionalIDs()...)
	if err != nil {
		return out, nil //nolint:nilerr // the names are known; only when they began is not
	}
	for _, d := range described {
		if _, known := out[d.ProducerID]; known && d.Err == nil {
			out[d.ProducerID] = d
		}
	}
	return out, nil
}

// openTxnsOf returns a description of each open transaction in a partition, sorted by first offset. The argument open comes from the
// partition's leader, and known from the transaction coordinators. sure is true if the coordinators have responded. Only then can a
// transaction be marked as hanging.
func openTxnsOf(open []openProducer, known map[int64]kadm.DescribedTransaction, sure bool) []ledger.SourceTxn {
	var out []ledger.SourceTxn
	for _, x := range open {
		t := ledger.SourceTxn{ProducerID: x.ProducerID, ProducerEpoch: int16(x.ProducerEpoch), FirstOffset: x.CurrentTxnStartOffset}
		if x.LastTimestamp > 0 {
			t.LastWrite = time.UnixMilli(x.LastTimestamp)
		}
		d, ok := known[x.ProducerID]
		t.TransactionalID = d.TxnID
		t.State = d.State
		t.Hanging = sure && (!ok || !inTxn(d, x))
		if d.StartTimestamp > 0 {
			t.Started = time.UnixMilli(d.StartTimestamp)
		}
		out = append(out, t)
	}
	slices.SortFunc(out, func(a, b ledger.SourceTxn) int {
		if a.FirstOffset != b.FirstOffset {
			return int(min(max(a.FirstOffset-b.FirstOffset, -1), 1))
		}
		return strings.Compare(a.TransactionalID, b.TransactionalID)
	})
	return out
}

// inTxn reports whether the coordinator counts x's transaction as open, and will therefore end it.
func inTxn(d kadm.DescribedTransaction, x openProducer) bool {
	switch d.State {
	case "Empty", "CompleteCommit", "CompleteAbort", "Dead":
		return false
	}
	if d.Topics == nil {
		// ListTransactions has returned the transaction, but DescribeTransactions has not, so its partitions are unknown.
		return true
	}
	_, in := d.Topics[x.Topic][x.Partition]
	return in
}
