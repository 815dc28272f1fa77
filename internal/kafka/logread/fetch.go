package logread

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// ErrWithheld means that the broker has records at the offset and did not send
// them. A later read may succeed.
var ErrWithheld = errors.New("the broker has records there and sends none: " +
	"its remote storage is slow or over remote.log.manager.fetch.max.bytes.per.second")

// The broker gets firstRemoteWait for the first repetition of a read, and twice
// as long for each further one. Older brokers give a remote read only the
// request's own wait.
const (
	firstRemoteWait = 250 * time.Millisecond
	lastRemoteWait  = 8 * time.Second
)

// Query says how to fetch from a partition.
type Query struct {
	Target
	MaxBytes  int32         // a broker sends its first batch even if that is larger
	MaxWait   time.Duration // for new records
	Committed bool          // READ_COMMITTED
}

func (q Query) request(broker kmsg.Requestor, from int64) (*kmsg.FetchRequest, error) {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = q.Partition
	p.CurrentLeaderEpoch = q.Epoch
	p.FetchOffset = from
	p.PartitionMaxBytes = q.MaxBytes
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.SessionEpoch = -1
	req.MinBytes = 1
	req.MaxBytes = q.MaxBytes
	req.MaxWaitMillis = int32(q.MaxWait.Milliseconds())
	req.Topics = []kmsg.FetchRequestTopic{{Topic: q.Topic, TopicID: q.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	if q.Committed {
		req.IsolationLevel = 1
	}
	hi := protocol.MaxVersion(protocol.KeyFetch)
	if q.TopicID == [16]byte{} {
		hi = 12 // the last that goes by name
	}
	return req, setVersion(broker, req, 4, hi)
}

// shownEnd returns the offset up to which the leader lets q read.
func (q Query) shownEnd(a *kmsg.FetchResponseTopicPartition) int64 {
	if q.Committed && a.LastStableOffset >= 0 {
		return min(a.HighWatermark, a.LastStableOffset)
	}
	return a.HighWatermark
}

// Fetch returns the leader's answer for one offset. Error codes come back as errors.
//
// An answer without records means that the log has none from that offset up to the end that the answer shows. Fetch
// repeats the request when the broker throttles it (KIP-219) or holds records back (KIP-405); the latter ends in
// ErrWithheld after about 16 s.
func Fetch(ctx context.Context, broker kmsg.Requestor, q Query, from int64) (*kmsg.FetchResponseTopicPartition, error) {
	held := false
	for waits := backoff.New(firstRemoteWait, 2*lastRemoteWait); ; {
		wait := waits.Next()
		due := time.Now().Add(q.MaxWait)
		a, err := fetchUnthrottled(ctx, broker, q, from)
		if err != nil || len(a.RecordBatches) > 0 {
			return a, err
		}
		if !held {
			held, err = withheld(ctx, broker, q, from, a)
		}
		switch {
		case err != nil:
			return nil, err
		case !held:
			return a, nil
		case wait > lastRemoteWait:
			return nil, fmt.Errorf("fetch at offset %d: %w", from, ErrWithheld)
		}
		if !backoff.Sleep(ctx, time.Until(due)) {
			return nil, errors.Join(ErrWithheld, context.Cause(ctx))
		}
		q.MaxWait = wait
	}
}

// fetchUnthrottled repeats the request until the answer is not a throttled one.
func fetchUnthrottled(ctx context.Context, broker kmsg.Requestor, q Query, from int64) (*kmsg.FetchResponseTopicPartition, error) {
	req, err := q.request(broker, from)
	if err != nil {
		return nil, err
	}
	for {
		resp, err := req.RequestWith(ctx, broker) // both kinds of broker wait out the throttle time
		if err != nil {
			return nil, err
		}
		if kconn.Throttled(resp) {
			continue
		}
		if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
			return nil, fmt.Errorf("fetch: %w", err)
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return nil, fmt.Errorf("%w: Fetch answer without the partition", kconn.ErrNonsense)
		}
		a := &resp.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
			return nil, fmt.Errorf("fetch: %w", err)
		}
		return a, nil
	}
}

// withheld reports whether the log has records that the empty answer a left out.
// Below the end a log can truly be empty, because a cleaner before Kafka 4 may
// remove its last batches. Then its last offset is empty too, and the offset
// asked for lies in the local log.
func withheld(ctx context.Context, broker kmsg.Requestor, q Query, from int64, a *kmsg.FetchResponseTopicPartition) (bool, error) {
	end := q.shownEnd(a)
	if from >= end {
		return false, nil
	}
	if a.PreferredReadReplica >= 0 {
		return false, fmt.Errorf("the leader refers a client without a rack to broker %d: "+
			"its replica.selector.class must leave Lockstep with the leader", a.PreferredReadReplica)
	}
	// This comes first, because a probe of remote storage would use up its quota.
	switch local, err := OffsetOf(ctx, broker, LocalStart, q.Target); {
	case errors.Is(err, kconn.ErrVersion), errors.Is(err, ErrNoOffset): // the broker has no tiered storage
	case err != nil || from < local:
		return true, err
	}
	q.MaxBytes = 1
	q.MaxWait = 0
	last, err := fetchUnthrottled(ctx, broker, q, end-1)
	return err == nil && len(last.RecordBatches) > 0, err
}
