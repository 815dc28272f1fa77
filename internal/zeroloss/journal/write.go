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

// write is one call of [Journal.Write].
type write struct {
	entries []zeroloss.Entry
	done    chan struct{} // closed when at and err are set
	at      int64
	err     error
}

// mostWrites bounds the calls that share a record.
const mostWrites = 2000

// Write appends entries, and returns their position. Calls that wait together share one record. After an error the entries
// may still land.
func (j *Journal) Write(ctx context.Context, entries ...zeroloss.Entry) (at int64, _ error) {
	w := &write{entries: entries, done: make(chan struct{})}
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

// send carries the writes out.
func (j *Journal) send(ctx context.Context) {
	for {
		var all []*write
		select {
		case w := <-j.writes:
			all = append(all, w)
		case <-ctx.Done():
			return
		}
		for more := true; more && len(all) < mostWrites; {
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

// produce fails if l is nil.
func (l *leader) produce(ctx context.Context, value []byte) (at int64, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("write to the topic %s: %w", Topic, err)
		}
	}()
	if l == nil {
		return 0, errNoLeader
	}
	ctx, cancel := transit.WithTimeout(ctx, requestLimit)
	defer cancel()
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = int32(requestLimit.Milliseconds())
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: Topic, TopicID: l.target.TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batchOf(value)}}},
	}
	resp, err := req.RequestWith(ctx, l.broker)
	if err != nil {
		return 0, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return 0, fmt.Errorf("%w: Produce answer without the partition", kconn.ErrNonsense)
	}
	a := resp.Topics[0].Partitions[0]
	return a.BaseOffset + 1, kerr.ErrorForCode(a.ErrorCode)
}

// snapshotAge is below any retention that a cluster's policy may force on the topic.
const snapshotAge = time.Hour

// shorten writes snapshots, so that an instance that starts has little to read. Each instance waits for another number of
// records, so that one is mostly first.
func (j *Journal) shorten(ctx context.Context, cl *kgo.Client) {
	every := j.o.SnapshotEvery + rand.N(j.o.SnapshotEvery/2+1)
	started := time.Now()
	for backoff.Sleep(ctx, 5*time.Second) {
		var value []byte
		var err error
		j.mu.RLock()
		older, since := j.snapshot, j.state.At-j.snapshot
		// since counts the records after the last snapshot. Without any, a new snapshot would only repeat that one.
		if since >= every || (since > 0 && j.snapshotAged(started)) {
			value, err = record{State: j.state}.encode()
		}
		j.mu.RUnlock()
		if value == nil || err != nil || j.Err() != nil {
			continue
		}
		// The records since the older snapshot stay, for a reader that is a little behind.
		_, err = j.produce(ctx, value)
		if err == nil && older > 0 {
			err = trim(ctx, cl, older)
		}
		if err != nil && ctx.Err() == nil {
			j.o.Logger.Warn("the journal of zero_loss is not shortened", "topic", Topic, "err", err)
		}
	}
}

// snapshotAged reports whether a snapshot is due even after few records, because retention might delete the last one. A journal
// that was started less than snapshotAge ago waits. mu is held.
func (j *Journal) snapshotAged(started time.Time) bool {
	return time.Since(j.snapped) > snapshotAge && time.Since(started) > snapshotAge
}

func trim(ctx context.Context, cl *kgo.Client, below int64) error {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	var offsets kadm.Offsets
	offsets.AddOffset(Topic, 0, below, -1)
	done, err := kadm.NewClient(cl).DeleteRecords(ctx, offsets)
	return errors.Join(err, done.Error())
}

// create makes the topic. If the cluster's policy refuses the best configs, it tries with those that it can't do without.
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
