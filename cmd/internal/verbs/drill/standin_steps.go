package drill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// The steps in this file write records, fail over and fail back. They use only the stand-in topics.

const (
	initialRecords = 10 // how many records are first written to each partition
	// committedOffset is the offset that the drill's group commits. It lies between the first and the last of the initial records, so a
	// group whose offsets were reset would be noticed.
	committedOffset = 4
)

// produce writes n records to each partition on the source.
func (d *drill) produce(ctx context.Context, n int) error {
	var records []*kgo.Record
	for _, l := range d.logs {
		for range n {
			records = append(records, l.newRecord("source"))
		}
	}
	if err := d.source.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return fmt.Errorf("write to the stand-ins on the source: %w", err)
	}
	for i, r := range records {
		l := d.logs[i/n]
		l.acked[r.Offset] = string(r.Value)
		l.end = max(l.end, r.Offset+1)
	}
	return nil
}

// underLoad runs f while the source gets up to 1,000 records a second.
func (d *drill) underLoad(ctx context.Context, f func() error) error {
	running, end := context.WithCancel(ctx)
	var g errgroup.Group
	g.Go(func() (err error) {
		for more := true; more && err == nil; more = backoff.Sleep(running, time.Duration(max(len(d.logs), 10))*time.Millisecond) {
			err = d.produce(ctx, 1)
		}
		return err
	})
	err := f()
	end()
	return cmp.Or(err, g.Wait())
}

// awaitCaughtUp waits until the proxy serves all records that the source has acknowledged.
func (d *drill) awaitCaughtUp(ctx context.Context) error {
	for _, l := range d.logs {
		l.visibleEnd = l.end
	}
	return d.awaitMirrored(ctx, d.logs.offsets(func(l *expectedLog) int64 { return l.end }))
}

func (d *drill) mirror(ctx context.Context) (string, error) {
	if err := d.produce(ctx, initialRecords); err != nil {
		return "", err
	}
	err := retry(ctx, func() error {
		parts := d.partitions(d.standIns)
		if len(parts) < len(d.logs) {
			return problem.Errorf("%d of %d partitions have no instance that mirrors them: %s shows whether all instances run this release",
				len(d.logs)-len(parts), len(d.logs), problem.Run("instances"))
		}
		if err := checkMirroring(parts); err != nil {
			return fmt.Errorf("%w: Lockstep's log says why", err)
		}
		return nil
	})
	if err == nil {
		err = d.awaitCaughtUp(ctx)
	}
	text := plural.Of(initialRecords*len(d.logs), "record")
	if err == nil && d.Groups != nil {
		text = text + " and a group's offsets"
		err = d.commit(ctx)
	}
	return text + " have arrived", err
}

// commit commits offsets for the drill's group on the source, and waits until the destination has those offsets.
func (d *drill) commit(ctx context.Context) error {
	for _, l := range d.logs {
		l.next = committedOffset
	}
	err := kadm.NewClient(d.source).CommitAllOffsets(ctx, d.group, d.logs.offsets(func(l *expectedLog) int64 { return l.next }))
	if err != nil {
		return fmt.Errorf("commit offsets on the source, which needs Read on the groups with the prefix %s: %w", ledger.DrillPrefix, err)
	}
	return retry(ctx, func() error {
		onDestination, err := kadm.NewClient(d.proxy).FetchOffsets(ctx, d.group)
		for _, l := range d.logs {
			if o, _ := onDestination.Lookup(l.topic, l.partition); err == nil && o.At != committedOffset {
				err = problem.Errorf("the group's offsets have not arrived: %s says what holds groups back",
					problem.Run("describe --groups"))
			}
		}
		return err
	})
}

func (d *drill) measureStandIn(ctx context.Context) (text string, err error) {
	err = d.underLoad(ctx, func() (err error) {
		text, err = d.measureLoss(ctx, d.standIns)
		return err
	})
	return text, err
}

// command runs a command such as a failover on the stand-ins. It returns an error unless the command has finished for all partitions.
func (d *drill) command(ctx context.Context, r control.Request) (*control.Result, error) {
	r.Selection = control.Selection{Mirror: d.Mirror, Topics: d.standIns}
	r.By = "in a drill by " + d.By
	res, err := d.Command(ctx, r)
	if err != nil {
		return nil, err
	}
	for _, o := range res.Partitions {
		if o.Outcome != control.OutcomeDone {
			return nil, fmt.Errorf("%s is still %s: %s", partkey.Of(o.Topic, o.Partition.Partition),
				o.State, cmp.Or(o.Text, o.Error, "Lockstep's log says why"))
		}
	}
	if !res.Done || len(res.Partitions) != len(d.logs) {
		return nil, fmt.Errorf("the %s has not finished for all %d partitions", r.Verb.Name(), len(d.logs))
	}
	return res, nil
}

// failOver fails the stand-ins over as after a disaster: the mirror doesn't catch up first, and records are still being written to the
// source.
func (d *drill) failOver(ctx context.Context) (string, error) {
	var res *control.Result
	err := d.underLoad(ctx, func() (err error) {
		res, err = d.command(ctx, control.Request{Verb: control.Failover, Now: true})
		return err
	})
	if err != nil {
		return "", err
	}
	for _, o := range res.Partitions {
		l := d.logs.of(o.Topic, o.Partition.Partition)
		if o.LastFailover == nil || o.LastFailover.Offset < l.visibleEnd {
			return "", fmt.Errorf("%s: the failover has not kept the %d records that readers were shown", l, l.visibleEnd)
		}
		if end := d.highestSafeOffset(l); o.LastFailover.Offset < end {
			return "", fmt.Errorf("%s: the failover has not kept the %d records that zero_loss had called safe", l, end)
		}
		l.failoverEnd = o.LastFailover.Offset
	}
	return plural.Of(len(d.logs), "stand-in partition") + " STOPPED while the source took writes", nil
}

func (d *drill) write(ctx context.Context) (string, error) {
	var g errgroup.Group
	for _, l := range d.logs {
		g.Go(func() error {
			var r *kgo.Record
			var err error
			// Retry a refused write, because the instance that serves this connection may not have read the failover from the ledger yet.
			for more := true; more; more = errors.Is(err, kerr.PolicyViolation) && backoff.Sleep(ctx, 50*time.Millisecond) {
				r, err = d.proxy.ProduceSync(ctx, l.newRecord("destination")).First()
			}
			switch {
			case err != nil:
				return fmt.Errorf("write to %s through the proxy: %w", l, err)
			case r.Offset != l.failoverEnd:
				return fmt.Errorf("%s: the first write after the failover got offset %d instead of %d; "+
					"does --destination lead past the proxy?", l, r.Offset, l.failoverEnd)
			}
			l.valueAfterFailover = string(r.Value)
			return nil
		})
	}
	return "each partition took a record through the proxy, at the next offset", g.Wait()
}

// readBack reads the stand-ins like a consumer that has moved to the destination. It begins at the group's committed offsets, and reads up
// to the record that was written after the failover.
func (d *drill) readBack(ctx context.Context) (string, error) {
	opts := append(slices.Clone(d.Proxy), kgo.ConsumeTopics(d.standIns...), kgo.FetchMaxWait(200*time.Millisecond))
	who := "a consumer"
	if d.Groups != nil {
		opts = append(opts, kgo.ConsumerGroup(d.group), kgo.DisableAutoCommit())
		who = "the group joined here, went on at its offsets and"
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return "", err
	}
	defer cl.Close()
	n := 0
	for slices.ContainsFunc(d.logs, func(l *expectedLog) bool { return l.next <= l.failoverEnd }) {
		got := cl.PollFetches(ctx)
		if err := got.Err(); err != nil {
			return "", fmt.Errorf("read the stand-ins through the proxy: %w", cmp.Or(context.Cause(ctx), err))
		}
		for r := range got.RecordsAll() {
			if err := d.logs.of(r.Topic, r.Partition).checkNext(r); err != nil {
				return "", err
			}
			n++
		}
	}
	return fmt.Sprintf("%s read the right %s", who, plural.Of(n, "record")), nil
}

// failBack mirrors the stand-ins again. It checks that the failback truncates exactly the records that were written to the destination
// after the failover.
func (d *drill) failBack(ctx context.Context) (string, error) {
	// Write two more records to the source, so that its log is longer than the destination's, which has one record from after the failover.
	// Otherwise the wait at the end of this step could take the destination's high watermark from before the failback as proof that the
	// mirror has caught up.
	if err := d.produce(ctx, 2); err != nil {
		return "", err
	}
	res, err := d.command(ctx, control.Request{Verb: control.Failback})
	if err != nil {
		return "", err
	}
	for _, o := range res.Partitions {
		if l := d.logs.of(o.Topic, o.Partition.Partition); o.Truncation == nil || o.Truncation.From != l.failoverEnd || o.Truncation.End != l.failoverEnd+1 {
			return "", fmt.Errorf("%s: the failback should have hidden offset %d and nothing else, but it has hidden %+v",
				l, l.failoverEnd, o.Truncation)
		}
	}
	return fmt.Sprintf("the failback hid the %s written here, and the mirror caught up",
		plural.Of(len(d.logs), "record")), d.awaitCaughtUp(ctx)
}

func (d *drill) verify(ctx context.Context) (string, error) {
	n, err := d.compare(ctx, verify.Options{Topics: d.standIns, CaughtUp: true})
	return fmt.Sprintf("both sides agree on all %s of the stand-ins", plural.Of(n, "record")), err
}
