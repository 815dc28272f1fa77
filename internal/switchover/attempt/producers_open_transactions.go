package attempt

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

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

const (
	ongoing      = "Ongoing"
	offsetsTopic = "__consumer_offsets"
	// markerWait is how long to wait for a partition's last stable offset to advance, before a transaction there counts as open. The
	// transaction may have ended already, with its markers still to be written. Some clusters can't list the transactions in that state.
	markerWait = 500 * time.Millisecond
)

// awaitTransactions waits until the open transactions have ended. In the state ARMED, the fronts let no new transaction begin meanwhile
// (W18).
func (a *attempt) awaitTransactions(ctx context.Context) error {
	from, limit := a.from.client, a.req.MaxPause
	if a.req.AbortTransactions {
		limit = min(limit, switchover.DefaultMaxPause)
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, limit+switchover.RequestTimeout)
	defer cancel()
	// Every delay in noticing that the transactions have ended keeps producers waiting. So the loop polls quickly at first, and then sleeps
	// for about a tenth of the time waited so far.
	for ; ; backoff.Sleep(ctx, min(max(time.Since(began)/10, switchover.QuickPause), switchover.RetryPause/2)) {
		overdue := time.Since(began) > limit
		listed, _, err := describeTransactions(ctx, from, ongoing)
		var open []string
		reading := a.s.newEndsReader(a.m, from, a.copyRequest.Skipped)
		if err == nil {
			open, err = a.openTransactions(ctx, listed, overdue, reading)
		}
		switch {
		case err != nil:
			return fmt.Errorf("it is not known which transactions are open: %w", err)
		case len(open) == 0:
			a.preFence = &preFenceEnds{}
			a.preFence.ends, err = reading.get(ctx)
			return err
		case overdue && a.req.AbortTransactions:
			return nil
		case overdue:
			return fmt.Errorf("%s did not end within %v: give it more time with --max-pause, or abort it with --abort-transactions",
				switchover.FirstFew(open), limit)
		}
	}
}

// openTransactions describes the open transactions that a switch would break. It first looks among the transactions that the coordinators
// have listed. It then reads the partitions' last stable offsets, which reveal open transactions that no coordinator lists. If the first
// step has found a transaction, the second is skipped, unless `all` is true.
func (a *attempt) openTransactions(
	ctx context.Context,
	listed kadm.DescribedTransactions,
	all bool,
	reading *endsReader,
) (names []string, _ error) {
	wanted := a.s.MovedTopics(a.m)
	named := map[partkey.Key]bool{}
	for _, t := range listed.Sorted() {
		topics := slices.DeleteFunc(t.Topics.Topics(), func(topic string) bool { return topic == offsetsTopic })
		if t.State != ongoing {
			continue
		}

		// A transaction that contains only group offsets so far may still write to any topic, so it is included too. The exception is a
		// transactional id that only the clients of other mirrors use, because this switch doesn't move that id.
		mayWriteAnywhere := len(topics) == 0 && !a.unmovedTxnIDs[t.TxnID]
		if mayWriteAnywhere || slices.ContainsFunc(topics, func(topic string) bool { return wanted(topic, false) }) {
			names = append(names, "transaction "+problem.Quoted(t.TxnID))
			t.Topics.Each(func(topic string, partition int32) { named[partkey.Of(topic, partition)] = true })
		}
	}
	if len(names) > 0 && !all {
		return names, nil
	}
	first, err := reading.get(ctx)
	unstable := map[partkey.Key]*ends.End{}
	for k, e := range first.Of {
		if e.Stable < e.High {
			unstable[k] = e
		}
	}
	// A last stable offset below the high watermark suggests an open transaction. But the two offsets come from separate requests, and a
	// write between the requests has the same effect. So read the last stable offset again, and see whether it reaches the earlier high
	// watermark.
	for now, since := first, time.Now(); err == nil; now, err = reading.Refresh(ctx, now, slices.Collect(maps.Keys(unstable))) {
		maps.DeleteFunc(unstable, func(k partkey.Key, was *ends.End) bool {
			return named[k] || now.Of[k] == nil || now.Of[k].Stable >= was.High
		})
		if len(unstable) == 0 || now.At.Sub(since) > markerWait {
			break
		}
		backoff.Sleep(ctx, switchover.QuickPause)
	}
	for _, k := range slices.SortedFunc(maps.Keys(unstable), partkey.Compare) {
		names = append(names, "a transaction in "+k.String())
	}
	return names, err
}

// describeTransactions describes the clients' transactional ids that are in one of the given states, or all ids if no state is given. The
// result supported is false for brokers before Kafka 3.0, and after an error.
func describeTransactions(
	ctx context.Context,
	cl *kgo.Client,
	states ...string,
) (all kadm.DescribedTransactions, supported bool, err error) {
	versions, err := ask.Versions().RequestWith(ctx, cl)
	isListTransactions := func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == kmsg.ListTransactions.Int16() }
	if err != nil || !slices.ContainsFunc(versions.ApiKeys, isListTransactions) {
		return nil, false, err
	}
	err = ask.Retry(ctx, func() (err error) {
		all, err = tryTransactions(ctx, kadm.NewClient(cl), states)
		return err
	})
	return all, err == nil, err
}

func tryTransactions(ctx context.Context, adm *kadm.Client, states []string) (kadm.DescribedTransactions, error) {
	listed, err := adm.ListTransactions(ctx, nil, states)
	ids := slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool { return strings.HasPrefix(id, ledger.TransactionalIDPrefix) })
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	all, err := adm.DescribeTransactions(ctx, ids...)
	maps.DeleteFunc(all, func(_ string, t kadm.DescribedTransaction) bool {
		return errors.Is(t.Err, kerr.TransactionalIDNotFound)
	})
	for _, t := range all {
		err = cmp.Or(err, t.Err)
	}
	return all, err
}
