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

// Which is an offset that a leader keeps for its log.
type Which int64

const (
	// HighWatermark is where the log ends for its readers.
	HighWatermark Which = iota
	// Start is the log start offset.
	Start
	// Stable is the last stable offset. A new leader answers only when its high watermark has reached the start of its
	// epoch (KIP-207), so a transaction that had ended never looks open again.
	Stable
	// LogEnd includes the records that the followers lack yet.
	LogEnd
	// LocalStart is where the log on the broker's own disk begins (KIP-405).
	LocalStart
	// timed and the marks above it are times.
	timed
)

// After is the first record whose timestamp is at least millis. A log without one answers with [ErrNoOffset].
func After(millis int64) Which { return timed + Which(max(millis, 0)) }

// Timed reports whether m comes from [After].
func (m Which) Timed() bool { return m >= timed }

// localStartVersion is the first version of ListOffsets that knows LocalStart.
const localStartVersion = 8

// Offset is a leader's answer about one partition.
type Offset struct {
	Offset int64
	Epoch  int32 // the leader epoch at that offset, or -1
	Err    error
}

// OffsetOf asks a partition's leader for one mark.
func OffsetOf(ctx context.Context, broker kmsg.Requestor, m Which, t Target) (int64, error) {
	all, err := Offsets(ctx, broker, m, t)
	if err != nil {
		return -1, err
	}
	return all[0].Offset, all[0].Err
}

// Offsets asks a broker about partitions that it leads, in one ListOffsets request. Unless that fails as a whole, it
// returns one answer for each of parts. An offset is -1 with an error, and never negative without one.
func Offsets(ctx context.Context, broker kmsg.Requestor, m Which, parts ...Target) ([]Offset, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	timestamp := int64(-1)
	lo := int16(1)
	hi := int16(7)
	switch m {
	case Start:
		timestamp = -2
	case Stable:
		req.IsolationLevel = 1
		lo = 2
	case LogEnd:
		// This is the id of a debugging replica. Kafka's ReplicaManager.fetchOffset applies an isolation level only to
		// the id -1, and KafkaApis asks for no right but Describe.
		req.ReplicaID = -2
	case LocalStart:
		timestamp = -4
		lo = localStartVersion
		hi = localStartVersion
	}
	if m.Timed() {
		timestamp = int64(m - timed)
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
	if m == LocalStart && resp.Version < localStartVersion { // kgo has chosen it
		return nil, kconn.ErrVersion
	}
	return answers(resp, parts), nil
}

func answers(resp *kmsg.ListOffsetsResponse, parts []Target) []Offset {
	told := make(map[partkey.Key]*kmsg.ListOffsetsResponseTopicPartition, len(parts))
	for _, t := range resp.Topics {
		for i, p := range t.Partitions {
			told[partkey.Of(t.Topic, p.Partition)] = &t.Partitions[i]
		}
	}
	out := make([]Offset, len(parts))
	for i, t := range parts {
		switch a := told[partkey.Of(t.Topic, t.Partition)]; {
		case a == nil:
			out[i] = Offset{-1, -1, fmt.Errorf("%w: ListOffsets answer without the partition", kconn.ErrNonsense)}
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

// ErrNoOffset is an answer with neither an offset nor an error code.
var ErrNoOffset = errors.New("ListOffsets: the leader told no offset")
