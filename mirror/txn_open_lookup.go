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

// An open transaction on the source holds back its own partition: readers here see nothing beyond the last stable
// offset. If it stays open, the mirror asks the source about it, for describe and status.
const (
	heldEvery = 3 * time.Second  // between two looks
	heldRest  = time.Minute      // the pause after a look that failed
	heldWait  = 10 * time.Second // for an answer
	heldMost  = 200              // partitions in one look
)

// followTxns looks up the transactions that hold partitions back. It asks less often if the source can't answer, as
// before Kafka 2.8 or without the right.
func (s *source) followTxns(ctx context.Context) error {
	told := ""
	rest := heldEvery
	for ctx.Err() == nil {
		backoff.Sleep(ctx, rest)
		rest = heldEvery
		held := s.engine.BlockedByTxns(heldMost)
		if len(held) == 0 {
			continue
		}
		err := lookUpTxns(ctx, s.client, held)
		text := ""
		if err != nil && ctx.Err() == nil {
			rest = heldRest
			text = err.Error()
			if text != told {
				s.log.Warn("the source doesn't say which transactions are open", "err", err, "cause", fault.Code(err))
			}
		}
		told = text
	}
	return nil
}

// lookUpTxns asks the source for the partitions' open transactions, and hands each partition its result. It returns
// the first error.
func lookUpTxns(ctx context.Context, cl *kgo.Client, held map[partkey.Key]engine.OpenTxnsCallback) error {
	ctx, cancel := context.WithTimeout(ctx, heldWait)
	defer cancel()
	keys := slices.SortedFunc(maps.Keys(held), func(a, b partkey.Key) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	open, failed := describeOpen(ctx, cl, keys)
	ids := map[int64]bool{}
	for _, xs := range open {
		for _, x := range xs {
			ids[x.ProducerID] = true
		}
	}
	txns, listErr := coordinated(ctx, kadm.NewClient(cl), ids)
	var first error
	for _, k := range keys {
		err := failed[k]
		if err == nil {
			err = listErr
		}
		if first == nil {
			first = err
		}
		held[k](openTxnsOf(open[k], txns, listErr == nil), err)
	}
	return first
}

// openProducer is a producer whose transaction is open in a partition.
type openProducer struct {
	partkey.Key
	kmsg.DescribeProducersResponseTopicPartitionActiveProducer
}

// describeOpen asks the partitions' leaders for their open transactions. It avoids kadm, which fails the whole call if
// one topic may not be read.
func describeOpen(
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
			asked, _ := shard.Req.(*kmsg.DescribeProducersRequest)
			if asked == nil {
				asked = req
			}
			for _, t := range asked.Topics {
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

// coordinated returns the transactions that a cluster's coordinators know of these
// producer ids.
func coordinated(ctx context.Context, adm *kadm.Client, ids map[int64]bool) (map[int64]kadm.DescribedTransaction, error) {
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

// openTxnsOf combines the answers of the leader and the coordinators. sure means that the coordinators have answered.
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
	if d.Topics == nil { // listed, not described
		return true
	}
	_, in := d.Topics[x.Topic][x.Partition]
	return in
}
