package logread

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// OffsetSpec selects the offset that a ListOffsets request returns, such as the log start offset, the high watermark, or the first offset
// at a given time.
type OffsetSpec int64

const (
	// HighWatermark is where the log ends for its readers.
	HighWatermark OffsetSpec = iota
	// Start is the log start offset.
	Start
	// Stable is the last stable offset. A new leader returns it only after its high watermark has reached the start of its leader epoch
	// (KIP-207). So a transaction that has ended never appears to be open again.
	Stable
	// LogEnd is the log end offset, which includes the records that the followers have not replicated yet.
	LogEnd
	// LocalStart is where the log on the broker's own disk begins (KIP-405).
	LocalStart
	// timed is the lowest OffsetSpec that stands for a query by time. Such a query is encoded as timed plus the timestamp in milliseconds.
	timed
)

// After selects the first record whose timestamp is at least millis. If the log has no such record, the result is [ErrNoOffset].
func After(millis int64) OffsetSpec { return timed + OffsetSpec(max(millis, 0)) }

// Timed reports whether m comes from [After].
func (m OffsetSpec) Timed() bool { return m >= timed }

// localStartVersion is the first version of ListOffsets that supports LocalStart.
const localStartVersion = 8

// Offset is the ListOffsets result for one partition: an offset with its leader epoch, or an error.
type Offset struct {
	Offset int64
	Epoch  int32 // the leader epoch at that offset, or -1
	Err    error
}

// OffsetOf requests one offset of one partition from the partition's leader.
func OffsetOf(ctx context.Context, broker kmsg.Requestor, spec OffsetSpec, t Target) (int64, error) {
	all, err := Offsets(ctx, broker, spec, t)
	if err != nil {
		return -1, err
	}
	return all[0].Offset, all[0].Err
}

// Offsets sends one ListOffsets request to a broker, for partitions that the broker leads. Unless the whole request fails, it returns one
// result for each element of parts. A result's offset is -1 if the result has an error, and is never negative otherwise.
func Offsets(ctx context.Context, broker kmsg.Requestor, spec OffsetSpec, parts ...Target) ([]Offset, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	timestamp := int64(-1)
	lo := int16(1)
	hi := int16(7)
	switch spec {
	case Start:
		timestamp = -2
	case Stable:
		req.IsolationLevel = 1
		lo = 2
	case LogEnd:
		// -2 is the id of a debugging replica. Kafka's ReplicaManager.fetchOffset applies an isolation level only to the id -1, so this
		// request gets the log end offset. KafkaApis requires only the Describe right for it.
		req.ReplicaID = -2
	case LocalStart:
		timestamp = -4
		lo = localStartVersion
		hi = localStartVersion
	}
	if spec.Timed() {
		timestamp = int64(spec - timed)
	}
	if err := setVersion(broker, req, lo, hi); err != nil {
		return nil, err
	}
	topics := map[string]int{}
	for _, t := range parts {
		i, ok := topics[t.Topic]
		if !ok {
			i = len(req.Topics)
			topics[t.Topic] = i
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: t.Topic})
		}
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition = t.Partition
		p.CurrentLeaderEpoch = t.Epoch
		p.Timestamp = timestamp
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return nil, err
	}
	if spec == LocalStart && resp.Version < localStartVersion {
		// kgo chooses the request's version itself, and may have chosen one that doesn't support LocalStart
		return nil, kconn.ErrVersion
	}
	return offsetsFromResponse(resp, parts), nil
}

func offsetsFromResponse(resp *kmsg.ListOffsetsResponse, parts []Target) []Offset {
	byKey := make(map[partkey.Key]*kmsg.ListOffsetsResponseTopicPartition, len(parts))
	for _, t := range resp.Topics {
		for i, p := range t.Partitions {
			byKey[partkey.Of(t.Topic, p.Partition)] = &t.Partitions[i]
		}
	}
	out := make([]Offset, len(parts))
	for i, t := range parts {
		switch a := byKey[partkey.Of(t.Topic, t.Partition)]; {
		case a == nil:
			out[i] = Offset{-1, -1, fmt.Errorf("%w: ListOffsets answer without the partition", kconn.ErrBadResponse)}
		case a.ErrorCode != 0:
			out[i] = Offset{-1, -1, fmt.Errorf("ListOffsets: %w", kerr.ErrorForCode(a.ErrorCode))}
		case a.Offset < 0:
			out[i] = Offset{-1, -1, ErrNoOffset}
		default:
			out[i] = Offset{a.Offset, a.LeaderEpoch, nil}
		}
	}
	return out
}

// ErrNoOffset means that a ListOffsets response had neither an offset nor an error code for the partition.
var ErrNoOffset = errors.New("ListOffsets: the leader told no offset")
