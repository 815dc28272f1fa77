package journal

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// poll is how long a broker may hold a Fetch, and requestLimit how much longer any request may take.
	poll         = time.Second
	requestLimit = 3 * time.Second
	// passing is how many failures in a row a new topic or an election may cause.
	passing = 8
)

// leader is the broker that has the journal.
type leader struct {
	broker kmsg.Requestor
	target logread.Target
	trip   shortest // of a Fetch
}

// follower reads the topic into the journal's state.
type follower struct {
	j  *Journal
	cl *kgo.Client

	id   [16]byte        // of the topic that is read
	next int64           // the offset to read
	load *zeroloss.State // the state that is being loaded; nil once it is the journal's
	seek int64           // above 0 while a snapshot at or after this position is looked for
	read bool            // next is set
}

func (f *follower) run(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; failures++ {
		err := f.step(ctx)
		if err == nil {
			failures = -1
			continue
		}
		f.j.leader.Store(nil)
		f.j.followed.Store(nil)
		f.j.mu.Lock()
		f.j.err = err
		f.j.mu.Unlock()
		if failures == passing && ctx.Err() == nil {
			f.j.o.Logger.Warn("the journal of zero_loss can't be read", "topic", Topic, "err", err)
		}
		backoff.Sleep(ctx, backoff.Doubled(failures, 10*time.Millisecond, poll/4))
	}
}

// step reads once.
func (f *follower) step(ctx context.Context) (err error) {
	ctx, cancel := transit.WithTimeout(ctx, poll+requestLimit)
	defer cancel()
	l := f.j.leader.Load()
	if l == nil {
		l, err = f.find(ctx)
		if err != nil {
			return err
		}
		f.j.leader.Store(l)
	}
	if !f.read || f.id != l.target.TopicID {
		start, err := logread.OffsetOf(ctx, l.broker, logread.Start, l.target)
		if err != nil {
			return err
		}
		f.id = l.target.TopicID
		f.next = start
		f.load = &zeroloss.State{}
		f.seek = start
		f.read = true
		f.j.publish(func() {
			f.j.state = &zeroloss.State{}
			f.j.readAt = time.Time{}
			f.j.snapshot = 0
		}) // its marks may be of a lost log
	}
	q := logread.Query{Target: l.target, MaxBytes: 4 << 20}
	asked := time.Now()
	if f.load == nil {
		q.MaxWait = poll
	}
	a, err := logread.Fetch(ctx, l.broker, q, f.next)
	if err != nil {
		f.read = f.read && !errors.Is(err, kerr.OffsetOutOfRange)
		return err
	}
	l.trip.note(asked)
	err = f.take(a, asked)
	if err == nil && f.load == nil {
		f.j.followed.Store(&followed{l, f.j.state})
	}
	return err
}

func (f *follower) find(ctx context.Context) (*leader, error) {
	p, err := ask.Topics(ctx, f.cl, Topic)
	if err != nil {
		return nil, err
	}
	broker, target, err := p.Leader(Topic, 0)
	if ask.Absent(p.Topic(Topic).Err) && !f.j.o.ReadOnly {
		err = errors.Join(err, create(ctx, f.cl, f.j.o.Replicas, len(p.Brokers)))
	}
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		err = problem.Errorf("%s names the rights that Lockstep's user lacks: %w", problem.Run("check"), err)
	}
	return &leader{broker: broker, target: target}, err
}

// placed is a record with its position.
type placed struct {
	record
	at int64
}

// take applies an answer.
func (f *follower) take(a *kmsg.FetchResponseTopicPartition, asked time.Time) error {
	records, err := decodeFrom(a.RecordBatches, f.next)
	if err != nil {
		return err
	}
	if f.seek > 0 {
		return f.lookForSnapshot(records, a.HighWatermark)
	}
	j := f.j
	apply := func(s *zeroloss.State) {
		j.apply(s, records)
		f.next = max(f.next, s.At)
	}
	j.publish(func() {
		if f.load == nil {
			apply(j.state)
		} else {
			apply(f.load)
			if f.next >= a.HighWatermark {
				// The state that was being loaded has reached the journal's end, so readers may use it.
				j.state = f.load
				f.load = nil
			}
		}
		if f.load == nil && f.next >= a.HighWatermark {
			j.readAt = asked
			j.err = nil
		}
	})
	return nil
}

// apply takes in the records that a state lacks. They must begin no later than it ends. mu is held.
func (j *Journal) apply(s *zeroloss.State, records []placed) {
	for _, r := range records {
		if r.at <= s.At {
			continue
		}
		s.Apply(r.at, r.Entries...)
		if r.State != nil && r.State.At < r.at {
			j.snapshot = r.State.At
			j.snapped = time.Now()
		}
	}
}

var errNoSnapshot = errors.New("somebody has deleted its first records: delete the topic, and Lockstep begins a new one")

// lookForSnapshot goes back to the position of the first snapshot from which all records are still there.
func (f *follower) lookForSnapshot(records []placed, end int64) error {
	for _, r := range records {
		if r.State != nil && r.State.At >= f.seek && r.State.At < r.at {
			r.State.Restore()
			f.load = r.State
			f.next = r.State.At
			f.seek = 0
			return nil
		}
		f.next = r.at
	}
	if f.next >= end {
		f.read = false
		return errNoSnapshot
	}
	return nil
}

// decodeFrom returns the records from an offset on.
func decodeFrom(batches []byte, next int64) (records []placed, _ error) {
	for {
		b, rest, err := protocol.NextBatch(batches)
		if err != nil {
			if len(records) > 0 || len(batches) == 0 {
				err = nil // an answer may end inside a batch
			}
			return records, err
		}
		batches = rest
		if b.NextOffset() <= next {
			continue
		}
		r := placed{at: b.NextOffset()}
		if b.NumRecords() == 1 && !b.IsControl() { // no other batch is Lockstep's
			var newer error
			err = protocol.Records(b, func(v protocol.RecordView) bool {
				r.record, newer = decode(v.Value)
				return false
			})
			err = errors.Join(err, newer)
			if err != nil {
				return nil, err
			}
		}
		records = append(records, r)
	}
}
