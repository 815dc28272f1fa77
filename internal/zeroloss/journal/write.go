package journal

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// pendingWrite is one call of [Journal.Write] that waits for its entries to be appended to the zero-loss journal. It carries the entries to
// the writing goroutine, and the result back.
type pendingWrite struct {
	entries []zeroloss.Entry
	done    chan struct{} // closed when at and err are set
	at      int64
	err     error
}

// maxWritesPerRecord limits how many calls of Write are combined into one record.
const maxWritesPerRecord = 2000

// Write appends entries to the journal, and returns their position. Concurrent calls are combined into one record. After an error, the
// entries may still be appended.
func (j *Journal) Write(ctx context.Context, entries ...zeroloss.Entry) (at int64, _ error) {
	w := &pendingWrite{entries: entries, done: make(chan struct{})}
	select {
	case j.writes <- w:
		select {
		case <-w.done:
			return w.at, w.err
		case <-ctx.Done():
		}
	case <-ctx.Done():
	}
	return 0, fmt.Errorf("write to the topic %s: %w", Topic, context.Cause(ctx))
}

// writeLoop appends the entries of all waiting calls of Write, one record at a time, until ctx ends.
func (j *Journal) writeLoop(ctx context.Context) {
	for {
		var all []*pendingWrite
		select {
		case w := <-j.writes:
			all = append(all, w)
		case <-ctx.Done():
			return
		}
		for more := true; more && len(all) < maxWritesPerRecord; {
			select {
			case w := <-j.writes:
				all = append(all, w)
			default:
				more = false
			}
		}
		var r record
		for _, w := range all {
			r.Entries = append(r.Entries, w.entries...)
		}
		var at int64
		value, err := r.encode()
		if err == nil {
			at, err = j.produce(ctx, value)
		}
		for _, w := range all {
			w.at = at
			w.err = err
			close(w.done)
		}
	}
}

var errNoLeader = errors.New("its leader is not known")

func (j *Journal) produce(ctx context.Context, value []byte) (at int64, err error) {
	return j.leader.Load().produce(ctx, value)
}

// produce appends one record to the journal, and returns its position. It fails if l is nil.
func (l *leader) produce(ctx context.Context, value []byte) (at int64, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("write to the topic %s: %w", Topic, err)
		}
	}()
	if l == nil {
		return 0, errNoLeader
	}
	ctx, cancel := transit.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = int32(requestTimeout.Milliseconds())
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: Topic, TopicID: l.target.TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batchOf(value)}}},
	}
	resp, err := req.RequestWith(ctx, l.broker)
	if err != nil {
		return 0, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return 0, fmt.Errorf("%w: Produce answer without the partition", kconn.ErrBadResponse)
	}
	a := resp.Topics[0].Partitions[0]
	return a.BaseOffset + 1, kerr.ErrorForCode(a.ErrorCode)
}

// maxSnapshotAge is how often a snapshot of the state is written to the zero-loss journal topic, even if there are few new records. A new
// reader needs a snapshot once old records are deleted. A cluster's policy may force a retention time on the topic, so this time is shorter
// than any such retention.
const maxSnapshotAge = time.Hour

// snapshotLoop writes snapshots and deletes old records, so that an instance has little to read when it starts. Each instance waits for a
// random number of records, so that usually only one instance writes the snapshot.
func (j *Journal) snapshotLoop(ctx context.Context, cl *kgo.Client) {
	every := j.o.SnapshotEvery + rand.N(j.o.SnapshotEvery/2+1)
	started := time.Now()
	for backoff.Sleep(ctx, 5*time.Second) {
		var value []byte
		var err error
		j.mu.RLock()
		older, since := j.snapshotAt, j.state.At-j.snapshotAt
		// Write a snapshot after enough new records, or if the last one is old. Without any new record, a snapshot would only repeat the
		// last one.
		if since >= every || (since > 0 && j.snapshotAged(started)) {
			value, err = record{State: j.state}.encode()
		}
		j.mu.RUnlock()
		if value == nil || err != nil || j.Err() != nil {
			continue
		}
		// The records after the previous snapshot are kept, for readers that are a little behind.
		_, err = j.produce(ctx, value)
		if err == nil && older > 0 {
			err = deleteRecords(ctx, cl, older)
		}
		if err != nil && ctx.Err() == nil {
			j.o.Logger.Warn("the journal of zero_loss is not shortened", "topic", Topic, "err", err)
		}
	}
}

// snapshotAged reports whether the last snapshot of the journal's state is so old that retention might delete it. The parameter is the time
// at which snapshotLoop began, and the result is false during the first maxSnapshotAge after that. The caller must hold mu.
func (j *Journal) snapshotAged(started time.Time) bool {
	return time.Since(j.snapshotReadAt) > maxSnapshotAge && time.Since(started) > maxSnapshotAge
}

func deleteRecords(ctx context.Context, cl *kgo.Client, below int64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var offsets kadm.Offsets
	offsets.AddOffset(Topic, 0, below, -1)
	done, err := kadm.NewClient(cl).DeleteRecords(ctx, offsets)
	return errors.Join(err, done.Error())
}

// create creates the journal's topic. If the cluster refuses the preferred configs, create tries again with only the essential ones.
func create(ctx context.Context, cl *kgo.Client, replicas, brokers int) (err error) {
	replicas = ledger.Replicas(replicas, brokers)
	inSync := strconv.Itoa(replicas/3 + 1)
	for _, configs := range []map[string]*string{
		{
			"cleanup.policy":                 new("delete"),
			"min.insync.replicas":            &inSync,
			"unclean.leader.election.enable": new("false"),
			"retention.ms":                   new("-1"),
			"retention.bytes":                new("-1"),
			"segment.bytes":                  new(strconv.Itoa(64 << 20)),
			"max.message.bytes":              new(strconv.Itoa(8 << 20)),
		},
		{"cleanup.policy": new("delete"), "min.insync.replicas": &inSync},
	} {
		_, err = kadm.NewClient(cl).CreateTopic(ctx, 1, int16(replicas), configs, Topic)
		if !errors.Is(err, kerr.PolicyViolation) && !errors.Is(err, kerr.InvalidConfig) {
			break
		}
	}
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return nil
	}
	return err
}
