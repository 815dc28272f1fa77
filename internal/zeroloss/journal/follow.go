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
	// fetchMaxWait is how long a broker may wait before it responds to a Fetch. requestTimeout is the time that any request may take apart
	// from that wait.
	fetchMaxWait   = time.Second
	requestTimeout = 3 * time.Second
	// failuresBeforeWarning is how many consecutive failures are not logged, because a new topic or a leader election may cause that many.
	failuresBeforeWarning = 8
	fetchBytes            = 4 << 20
)

// leader is a handle for the broker that leads the only partition of the zero-loss journal topic. Reads and writes of the journal are sent
// through it.
type leader struct {
	broker    kmsg.Requestor
	target    logread.Target
	roundTrip time.Duration // the shortest duration of a Fetch so far; only the follower uses it
}

func (l *leader) observe(took time.Duration) {
	if l.roundTrip == 0 || took < l.roundTrip {
		l.roundTrip = max(took, 1)
	}
}

// follower is the consumer of the zero-loss journal topic. It fetches the topic's records, and applies them to the state that a [Journal]
// keeps in memory.
type follower struct {
	j  *Journal
	cl *kgo.Client

	id      [16]byte        // the id of the topic that is being read
	next    int64           // the next offset to fetch
	loading *zeroloss.State // the state that is being loaded; nil once it has become the Journal's state
	// If seek is above 0, the topic's first records have been deleted. The reader then needs a snapshot of the state that covers at least
	// this position.
	seek       int64
	positioned bool // next has been set
}

func (f *follower) run(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; failures++ {
		err := f.fetchOnce(ctx)
		if err == nil && f.loading != nil {
			failures = -1
			continue
		}
		if err == nil {
			failures = 0
			err = f.follow(ctx, f.j.leader.Load())
		}
		if errors.Is(err, kerr.OffsetOutOfRange) {
			f.positioned = false
		}
		f.j.leader.Store(nil)
		f.j.mu.Lock()
		f.j.err = err
		f.j.mu.Unlock()
		if failures == failuresBeforeWarning && ctx.Err() == nil {
			f.j.o.Logger.Warn("the journal of zero_loss can't be read", "topic", Topic, "err", err)
		}
		backoff.Sleep(ctx, backoff.Doubled(failures, 10*time.Millisecond, fetchMaxWait/4))
	}
}

// fetchOnce applies the records that the leader has now, without waiting for new ones. It first looks up the leader and the start
// offset, if needed.
func (f *follower) fetchOnce(ctx context.Context) (err error) {
	ctx, cancel := transit.WithTimeout(ctx, fetchMaxWait+requestTimeout)
	defer cancel()
	l := f.j.leader.Load()
	if l == nil {
		l, err = f.findLeader(ctx)
		if err != nil {
			return err
		}
		f.j.leader.Store(l)
	}
	if !f.positioned || f.id != l.target.TopicID {
		start, err := logread.OffsetOf(ctx, l.broker, logread.Start, l.target)
		if err != nil {
			return err
		}
		f.id = l.target.TopicID
		f.next = start
		f.loading = &zeroloss.State{}
		f.seek = start
		f.positioned = true
		f.j.publish(func() {
			f.j.state = &zeroloss.State{}
			f.j.readAt = time.Time{}
			f.j.snapshotAt = 0
			// The topic is new, or must be read again from its start. Discard the state, because the copied offsets in it may be about records
			// that were lost.
		})
	}
	sentAt := time.Now()
	a, err := logread.Fetch(ctx, l.broker, logread.Query{Target: l.target, MaxBytes: fetchBytes}, f.next)
	if err != nil {
		return err
	}
	l.observe(time.Since(sentAt))
	return f.applyResponse(a, sentAt)
}

func (f *follower) findLeader(ctx context.Context) (*leader, error) {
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

// positionedRecord is a decoded record of the zero-loss journal together with its position, which is its offset plus one. The position lets
// a reader skip the records that it has already applied.
type positionedRecord struct {
	record
	at int64
}

// applyResponse applies the records of a Fetch response. sentAt is when the request was sent.
func (f *follower) applyResponse(a *kmsg.FetchResponseTopicPartition, sentAt time.Time) error {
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
		if f.loading == nil {
			apply(j.state)
		} else {
			apply(f.loading)
			if f.next >= a.HighWatermark {
				// The initial read has reached the end of the topic. So publish the state that was built from it.
				j.state = f.loading
				f.loading = nil
			}
		}
		if f.loading == nil && f.next >= a.HighWatermark {
			j.readAt = sentAt
			j.err = nil
		}
	})
	return nil
}

// apply applies to s the records that it doesn't contain yet. There must be no gap between s and the first record. The caller must hold mu.
func (j *Journal) apply(s *zeroloss.State, records []positionedRecord) {
	for _, r := range records {
		if r.at <= s.At {
			continue
		}
		s.Apply(r.at, r.Entries...)
		if r.State != nil && r.State.At < r.at {
			j.snapshotAt = r.State.At
			j.snapshotReadAt = time.Now()
		}
	}
}

var errNoSnapshot = errors.New("somebody has deleted its first records: delete the topic, and Lockstep begins a new one")

// lookForSnapshot searches the zero-loss journal's records for a snapshot of its state, from which reading can start. A snapshot covers the
// journal up to State.At, which is earlier than the snapshot's own record. It is usable only if the topic still has all records after
// State.At. If lookForSnapshot finds one, f continues fetching from there.
func (f *follower) lookForSnapshot(records []positionedRecord, end int64) error {
	for _, r := range records {
		if r.State != nil && r.State.At >= f.seek && r.State.At < r.at {
			r.State.Restore()
			f.loading = r.State
			f.next = r.State.At
			f.seek = 0
			return nil
		}
		f.next = r.at
	}
	if f.next >= end {
		f.positioned = false
		return errNoSnapshot
	}
	return nil
}

// decodeFrom decodes the journal's records in batches, beginning at offset next.
func decodeFrom(batches []byte, next int64) (records []positionedRecord, _ error) {
	for {
		b, rest, err := protocol.NextBatch(batches)
		if err != nil {
			if len(records) > 0 || len(batches) == 0 {
				err = nil // A Fetch response may end in the middle of a batch.
			}
			return records, err
		}
		batches = rest
		if b.NextOffset() <= next {
			continue
		}
		r := positionedRecord{at: b.NextOffset()}
		if b.NumRecords() == 1 && !b.IsControl() {
			// Lockstep writes only batches with one record, so other batches are treated as empty.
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
