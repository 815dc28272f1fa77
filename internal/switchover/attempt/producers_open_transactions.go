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
	// markerWait is how long the markers of a transaction that has ended get, on a cluster that doesn't tell of them.
	markerWait = 500 * time.Millisecond
)

// awaitTransactions waits until the open transactions have ended, while the armed fronts let none begin (W18).
func (a *attempt) awaitTransactions(ctx context.Context) error {
	from, limit := a.from.client, a.req.MaxPause
	if a.req.AbortTransactions {
		limit = min(limit, switchover.DefaultMaxPause)
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, limit+switchover.AskLimit)
	defer cancel()
	// The other producers are waiting, so a pause adds at most a tenth to that.
	for ; ; backoff.Sleep(ctx, min(max(time.Since(began)/10, switchover.QuickPause), switchover.RetryPause/2)) {
		late := time.Since(began) > limit
		listed, _, err := describeTransactions(ctx, from, ongoing)
		var open []string
		reading := a.s.finalEnds(a.m, from, a.orders.Without)
		if err == nil {
			open, err = a.openTransactions(ctx, listed, late, reading)
		}
		switch {
		case err != nil:
			return fmt.Errorf("it is not known which transactions are open: %w", err)
		case len(open) == 0:
			a.survey = &survey{}
			a.survey.ends, err = reading.get(ctx)
			return err
		case late && a.req.AbortTransactions:
			return nil
		case late:
			return fmt.Errorf("%s did not end within %v: give it more time with --max-pause, or abort it with --abort-transactions",
				switchover.Some(open), limit)
		}
	}
}

// openTransactions names the open transactions that a switch would break. The partitions tell of those that no
// coordinator lists, and are asked with a reading if the coordinators list none or if all is set.
func (a *attempt) openTransactions(
	ctx context.Context,
	listed kadm.DescribedTransactions,
	all bool,
	reading *finalEnds,
) (names []string, _ error) {
	wanted := a.s.Concerns(a.m)
	named := map[partkey.Key]bool{}
	for _, t := range listed.Sorted() {
		topics := slices.DeleteFunc(t.Topics.Topics(), func(topic string) bool { return topic == offsetsTopic })
		if t.State != ongoing {
			continue
		}

		// A transaction that has only group offsets so far may go on to write to any topic, so it counts too. The exception is a bystander:
		// an id that only the clients of other mirrors use, and that this switch doesn't move.
		mayWriteAnywhere := len(topics) == 0 && !a.bystanders[t.TxnID]
		if mayWriteAnywhere || slices.ContainsFunc(topics, func(topic string) bool { return wanted(topic, false) }) {
			names = append(names, "transaction "+problem.Quoted(t.TxnID))
			t.Topics.Each(func(topic string, partition int32) { named[partkey.Of(topic, partition)] = true })
		}
	}
	if len(names) > 0 && !all {
		return names, nil
	}
	first, err := reading.get(ctx)
	held := map[partkey.Key]*ends.End{}
	for k, e := range first.Of {
		if e.Stable < e.High {
			held[k] = e
		}
	}
	// A stable offset is read apart from the high watermark, so only a later reading proves that it stays behind.
	for now, since := first, time.Now(); err == nil; now, err = reading.Refresh(ctx, now, slices.Collect(maps.Keys(held))) {
		maps.DeleteFunc(held, func(k partkey.Key, was *ends.End) bool {
			return named[k] || now.Of[k] == nil || now.Of[k].Stable >= was.High
		})
		if len(held) == 0 || now.At.Sub(since) > markerWait {
			break
		}
		backoff.Sleep(ctx, switchover.QuickPause)
	}
	for _, k := range slices.SortedFunc(maps.Keys(held), partkey.Compare) {
		names = append(names, "a transaction in "+k.String())
	}
	return names, err
}

// describeTransactions returns the clients' transactional ids in some states, or in any. tells is false for brokers
// before Kafka 3.0.
func describeTransactions(ctx context.Context, cl *kgo.Client, states ...string) (all kadm.DescribedTransactions, tells bool, err error) {
	versions, err := ask.Versions().RequestWith(ctx, cl)
	isListTransactions := func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == kmsg.ListTransactions.Int16() }
	if err != nil || !slices.ContainsFunc(versions.ApiKeys, isListTransactions) {
		return nil, false, err
	}
	err = ask.Persist(ctx, func() (err error) {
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
