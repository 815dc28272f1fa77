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

// ErrWithheld means that the broker has records at the requested offset, but did not send them. A later read may succeed.
var ErrWithheld = errors.New("the broker has records there and sends none: " +
	"its remote storage is slow or over remote.log.manager.fetch.max.bytes.per.second")

// If a broker has records but sends none, the Fetch is repeated with a longer maximum wait. That wait begins at firstRemoteWait, and
// doubles up to lastRemoteWait. The reason is that older brokers abandon a read from remote storage when the request's maximum wait is
// over.
const (
	firstRemoteWait = 250 * time.Millisecond
	lastRemoteWait  = 8 * time.Second
)

// Query holds the parameters of a Fetch request for one partition, apart from the offset.
type Query struct {
	Target
	MaxBytes  int32         // a broker sends its first batch even if that is larger
	MaxWait   time.Duration // how long the broker may wait for new records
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
		hi = 12 // the last version that identifies topics by name
	}
	return req, setVersion(broker, req, 4, hi)
}

// readableEnd returns the offset up to which q can read: the response's high watermark, or its last stable offset with READ_COMMITTED.
func (q Query) readableEnd(a *kmsg.FetchResponseTopicPartition) int64 {
	if q.Committed && a.LastStableOffset >= 0 {
		return min(a.HighWatermark, a.LastStableOffset)
	}
	return a.HighWatermark
}

// Fetch fetches from a partition's leader at one offset, and returns the partition's part of the response. Error codes are returned as
// errors.
//
// A result without records means that the log has no records from that offset up to the response's high watermark (with READ_COMMITTED, its
// last stable offset). Fetch repeats the request if the broker throttles it (KIP-219), or withholds records that are in remote storage
// (KIP-405). If the records are still withheld after about 16 s, Fetch returns ErrWithheld.
func Fetch(ctx context.Context, broker kmsg.Requestor, q Query, from int64) (*kmsg.FetchResponseTopicPartition, error) {
	isWithheld := false
	for waits := backoff.New(firstRemoteWait, 2*lastRemoteWait); ; {
		wait := waits.Next()
		due := time.Now().Add(q.MaxWait)
		a, err := fetchUnthrottled(ctx, broker, q, from)
		if err != nil || len(a.RecordBatches) > 0 {
			return a, err
		}
		if !isWithheld {
			isWithheld, err = withheld(ctx, broker, q, from, a)
		}
		switch {
		case err != nil:
			return nil, err
		case !isWithheld:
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

// fetchUnthrottled repeats the Fetch request as long as the broker sends empty responses because of a quota.
func fetchUnthrottled(ctx context.Context, broker kmsg.Requestor, q Query, from int64) (*kmsg.FetchResponseTopicPartition, error) {
	req, err := q.request(broker, from)
	if err != nil {
		return nil, err
	}
	for {
		resp, err := req.RequestWith(ctx, broker) // both kconn and kgo wait for the throttle time before they send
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
			return nil, fmt.Errorf("%w: Fetch answer without the partition", kconn.ErrBadResponse)
		}
		a := &resp.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
			return nil, fmt.Errorf("fetch: %w", err)
		}
		return a, nil
	}
}

// withheld reports whether the broker omitted existing records from an empty Fetch response.
//
// An empty response below the log's end can also be correct, because before Kafka 4 the log cleaner may remove a log's last batches. So
// withheld makes two tests. The records were omitted if the requested offset is in remote storage, or if a second Fetch, at the log's last
// offset, returns a batch.
func withheld(ctx context.Context, broker kmsg.Requestor, q Query, from int64, a *kmsg.FetchResponseTopicPartition) (bool, error) {
	end := q.readableEnd(a)
	if from >= end {
		return false, nil
	}
	if a.PreferredReadReplica >= 0 {
		return false, fmt.Errorf("the leader refers a client without a rack to broker %d: "+
			"its replica.selector.class must leave Lockstep with the leader", a.PreferredReadReplica)
	}
	// Check the local log's start offset first, because a Fetch from remote storage would use up the quota for remote reads.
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
