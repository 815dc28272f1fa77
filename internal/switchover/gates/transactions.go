package gates

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// longOpen is the age from which an open transaction causes a warning. A switch waits for every open transaction.
const longOpen = 10 * time.Second

func (s *checker) checkTransactions(ctx context.Context, f *findings) {
	const what = "which transactions are open on the source"
	f.okText = fmt.Sprintf("no transaction has been open for %v", longOpen)
	if !s.src.offer.Has(kmsg.ListTransactions) {
		f.notKnown(what, "it is not known "+what+", because brokers before Kafka 3.0 don't tell",
			"end transactional producers for the switch")
		return
	}
	for _, c := range []*cluster{s.src, s.dst} {
		switch hidden, err := grouprights.ProbeTransactions(ctx, c.cl); {
		case err != nil:
			f.requestFailed("whether the "+c.name+" hides transactions", err, f.suggestCheck())
		case hidden:
			f.notKnown("whether Lockstep sees all transactions",
				"the "+c.name+" may hide transactions from Lockstep, so transactional producers may need a restart",
				"grant Lockstep's users Describe on all transactional ids")
		}
	}
	listed, err := s.src.adm.ListTransactions(ctx, nil, nil)
	if err == nil {
		maps.DeleteFunc(listed, func(id string, _ kadm.ListedTransaction) bool {
			return strings.HasPrefix(id, ledger.TransactionalIDPrefix)
		})
		f.TransactionalIDs = int64(len(listed))
		err = cmp.Or(s.warnOfLongTxns(ctx, f, listed), s.warnOfHangingTxns(ctx, f, listed))
	}
	if err != nil {
		f.requestFailed(what, err, f.suggestCheck())
	}
	if len(listed) == 0 {
		return
	}
	values, err := s.dst.setting(ctx, "transaction.partition.verification.enable")
	if err != nil {
		f.requestFailed("whether the destination verifies transactions", err, grantConfigs)
	} else if slices.ContainsFunc(values, func(v string) bool { return v != "true" }) {
		f.warn("the destination does not verify transactions, as Kafka does since 3.6", "end transactional producers for the switch")
	}
}

const ongoing = "Ongoing"

func (s *checker) warnOfLongTxns(ctx context.Context, f *findings, listed kadm.ListedTransactions) error {
	open := slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool { return listed[id].State != ongoing })
	if len(open) == 0 {
		return nil
	}
	described, err := s.src.adm.DescribeTransactions(ctx, open...)
	var long []string
	var left time.Duration // the time until the last of the long transactions times out
	for id, t := range described {
		err = cmp.Or(err, t.Err)
		if t.State != ongoing || !slices.ContainsFunc(t.Topics.Topics(), s.Topic) {
			continue
		}
		age := time.Since(time.UnixMilli(t.StartTimestamp))
		f.OpenMillis = max(f.OpenMillis, age.Milliseconds())
		if age >= longOpen {
			left = max(left, time.Duration(t.TimeoutMillis)*time.Millisecond-age)
			long = append(long, fmt.Sprintf("%s, open for %v", quoted(id), age.Round(time.Second)))
		}
	}
	if len(long) > 0 {
		remedy := "end its producer"
		if left > 0 {
			remedy = fmt.Sprintf("wait for the commit, or at most %v for its timeout", left.Round(time.Second))
		}
		f.warn("the switch would wait for "+some("transaction", long)+", and be given up after --max-pause",
			remedy+", or add --abort-transactions if the producer can repeat its work")
	}
	return err
}

// warnOfHangingTxns queries the partitions' leaders for old open transactions that no coordinator lists as open, and warns of them.
func (s *checker) warnOfHangingTxns(ctx context.Context, f *findings, listed kadm.ListedTransactions) error {
	stable, err := s.stableEnds(ctx)
	if err != nil {
		return err
	}
	ends, _ := ask.Offsets(ctx, s.src.cl, logread.HighWatermark, stable.Topics()...)
	var unstable kadm.TopicsSet
	for k, at := range stable.Known() {
		if end := ends.Of(k.Topic, k.Partition); end.Err != nil {
			return fmt.Errorf("%v: %w", k, end.Err)
		} else if end.Offset > at {
			unstable.Add(k.Topic, k.Partition)
		}
	}
	if len(unstable) == 0 {
		return nil
	}
	coordinated := map[int64]bool{}
	for _, t := range listed {
		coordinated[t.ProducerID] = t.State == ongoing
	}
	described, err := s.src.adm.DescribeProducers(ctx, unstable)
	described.EachPartition(func(p kadm.DescribedProducersPartition) { err = cmp.Or(err, p.Err) })
	var hanging []string
	described.EachProducer(func(p kadm.DescribedProducer) {
		blocksStable := p.CurrentTxnStartOffset == stable.Of(p.Topic, p.Partition).Offset
		if blocksStable && !coordinated[p.ProducerID] && time.Since(time.UnixMilli(p.LastTimestamp)) >= longOpen {
			hanging = append(hanging, partitionName(p.Topic, p.Partition))
		}
	})
	if len(hanging) > 0 {
		f.warn("a transaction seems to hang in "+some("partition", hanging)+
			", and clients would wait while the records after it are copied",
			"look for it with kafka-transactions.sh find-hanging and abort it, or add --abort-transactions")
	}
	return err
}
