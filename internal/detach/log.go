package detach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func (s *Session) describe(ctx context.Context, topic string) (kadm.TopicDetail, error) {
	md, err := s.topics.Topics(ctx, time.Now(), topic)
	if err := cmp.Or(err, md.Topic(topic).Err); err != nil {
		return kadm.TopicDetail{}, fmt.Errorf("look up topic %s on the destination: %w", topic, err)
	}
	return md.Topic(topic), nil
}

// log is a snapshot of a failed-over partition: its state in the ledger, its leader, and the broker's start and end offsets. A detach uses
// it to read and change the broker's log directly.
type log struct {
	s *Session
	*ledger.PartitionState
	leader             kadm.PartitionDetail
	start, stable, end int64
}

func (l *log) String() string { return partkey.Of(l.Topic, l.Partition).String() }

// isStopped reports whether a partition is STOPPED, and no failback has been requested for it.
func isStopped(p *ledger.Partition) bool {
	if p == nil || p.Record == nil || p.Log.Open() == nil {
		return false
	}
	r, c := p.Record, p.Command
	// A failback counts as soon as its command is in the ledger, even if the instance that mirrors the partition has not handled it.
	failingBack := r.Desired == epoch.StateMirroring || (p.Pending() && c.Desired == epoch.StateMirroring)
	switch {
	case r.State != epoch.StateStopped || p.Log.Open().Kind != epoch.Native:
		// The failover is not complete. Its last step opens a native span, which is the range of the log that clients write to.
		return false
	case r.Cleaner != nil:
		// The mirror has changed topic configs to suspend the log cleaner while it rebuilt a compacted log. It has not restored the configs
		// yet.
		return false
	}
	return !failingBack
}

func (s *Session) open(ctx context.Context, topic string, partition int32) (*log, error) {
	p := s.view.Partition(topic, partition)
	if !isStopped(p) {
		return nil, problem.Errorf("%s is not STOPPED: run %s first", partkey.Of(topic, partition), problem.Run("failover --topic", topic))
	}
	l := &log{s: s, PartitionState: p.Record}
	err := retry(ctx, func() error {
		if err := l.findLeader(ctx); err != nil {
			return err
		}
		err := errors.Join(l.listOffset(ctx, logread.Start, &l.start),
			l.listOffset(ctx, logread.HighWatermark, &l.end), l.listOffset(ctx, logread.Stable, &l.stable))
		if err != nil {
			return err
		}
		return l.checkNoLoss(ctx)
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", l, err)
	}
	return l, nil
}

func (l *log) findLeader(ctx context.Context) error {
	t, err := l.s.describe(ctx, l.Topic)
	if err != nil {
		return err
	}
	if ledger.ID(t.ID) != l.TopicID {
		return errors.New("the topic was deleted and created again, so the ledger doesn't describe it")
	}
	var ok bool
	l.leader, ok = t.Partitions[l.Partition]
	if !ok || l.leader.Leader < 0 {
		return kerr.LeaderNotAvailable
	}
	return nil
}

func (l *log) broker() *kgo.Broker { return l.s.cl.Broker(int(l.leader.Leader)) }

func (l *log) target(leaderEpoch int32) logread.Target {
	return logread.Target{Topic: l.Topic, TopicID: l.TopicID, Partition: l.Partition, Epoch: leaderEpoch}
}

func (l *log) listOffset(ctx context.Context, m logread.OffsetSpec, into *int64) error {
	offset, err := logread.OffsetOf(ctx, l.broker(), m, l.target(l.leader.LeaderEpoch))
	if err == nil {
		*into = offset
	} else if ask.Retriable(err) {
		return retriableError{err}
	}
	return err
}

// checkNoLoss fails if an unclean leader election has removed records, and no instance has corrected the ledger yet (H4). The ledger stores
// the broker's offset at which clients' current writes begin. checkNoLoss checks only that the broker still has the log up to that offset.
func (l *log) checkNoLoss(ctx context.Context) error {
	span := l.Log.Open()
	kept := l.end
	if l.leader.LeaderEpoch > max(span.PEpoch, l.Checked) {
		var req kadm.OffsetForLeaderEpochRequest
		req.Add(l.Topic, l.Partition, span.PEpoch)
		ends, err := l.s.adm.OffsetForLeaderEpoch(ctx, req)
		end := ends[l.Topic][l.Partition]
		if err := errors.Join(err, end.Err); err != nil {
			return err
		}
		kept = end.EndOffset
	}
	if kept < span.PStart {
		return errors.New("the destination has lost records since the failover: let an instance with a mirror run until it serves the topic again")
	}
	return nil
}

// batch is a record batch as the broker stores it, together with the way the proxy treats it: whether clients see it, and with which
// offsets and leader epoch.
type batch struct {
	protocol.Batch
	epoch.Placed
	visibility epoch.Verdict
	flags      uint8 // the flags that the mirror has stamped into the batch's header
	aborted    bool  // set only if the log is read with read_committed
}

func (b batch) visible() bool { return b.visibility == epoch.Live }

// asClientsSee returns a visible batch with the offsets and the leader epoch that the proxy gives it. It may change b's bytes.
func (b batch) asClientsSee(r *protocol.Recoder) (protocol.Batch, error) {
	// The ignored result concerns only the timestamp type, which a detach doesn't compare.
	out, _, err := logread.Restore(r, b.Batch, b.V, b.Epoch)
	return out, err
}

// each calls f for each batch from the log's start up to the broker's offset end. If committed is set, end must not exceed the last stable
// offset.
func (l *log) each(ctx context.Context, end int64, committed bool, f func(batch) error) error {
	// Tolerate gaps between the batches that lie before the ledger's newest range of the log (Log.Open). The mirror has already checked
	// those batches, so only the log cleaner can have made a gap.
	walker := l.Log.Walk(0, false).Lenient(l.Log.Open().PStart)
	return logread.Each(l.start, end, func(at int64) (logread.Chunk, error) {
		c, err := l.read(ctx, at, end, committed)
		if errors.Is(err, kerr.OffsetOutOfRange) && l.listOffset(ctx, logread.Start, &l.start) == nil && l.start > at {
			return logread.Chunk{Next: l.start}, nil // retention has deleted the offset that was to be read next
		}
		if err != nil {
			return c, fmt.Errorf("read %s at the brokers' offset %d: %w", l, at, err)
		}
		return c, nil
	}, func(raw protocol.Batch, aborted bool) error {
		b := batch{Batch: raw, aborted: aborted}
		if err := b.classify(&l.Log, walker); err != nil {
			return fmt.Errorf("%s: %w", l, err)
		}
		return f(b)
	})
}

func (b *batch) classify(l *epoch.Log, w *epoch.Walker) error {
	h := logread.Header(b.Batch)
	b.flags = h.Flags
	if i := l.SpanAtP(h.P); i >= 0 && l.Spans[i].PEnd >= 0 && h.P >= l.Spans[i].PEnd {
		// The batch lies beyond the end of its span (a range of the log in the ledger), so the proxy skips it (M7).
		b.Placed, _ = l.Classify(h)
		b.visibility = epoch.DeadRange
		return nil
	}
	b.Placed, b.visibility = w.Next(h)
	if b.visibility == epoch.Invalid {
		return fmt.Errorf("this version can't read the batch at the brokers' offset %d", b.P)
	}
	return nil
}

func (l *log) read(ctx context.Context, at, end int64, committed bool) (c logread.Chunk, err error) {
	q := logread.Query{Target: l.target(logread.AnyEpoch), MaxBytes: 4 << 20, MaxWait: 500 * time.Millisecond, Committed: committed}
	err = retry(ctx, func() error {
		c, err = logread.Read(ctx, l.broker(), q, at, end)
		var code *kerr.Error
		switch {
		case err == nil && c.End < l.end:
			// The broker may have truncated the log since its end offset was read.
			return retriableError{errors.New("the leader shows less than it did before")}
		case err == nil, errors.Is(err, logread.ErrBroken), errors.As(err, &code) && !code.Retriable:
			return err
		}
		return retriableError{errors.Join(err, l.findLeader(ctx))}
	})
	return c, err
}
