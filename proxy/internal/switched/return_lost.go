package switched

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file handles consumers that come back from a lost cluster, on which they have read records that were never copied to this cluster.

// WithEnds sets this cluster's log end offsets at the time when the clients came back from a lost cluster. They cover the partitions that
// had not been copied back from that cluster. The handler reports these offsets to consumers that validate their positions.
func (r *ReturnHandler) WithEnds(e returnnote.Ends) *ReturnHandler {
	r.ends = e
	return r
}

// lowerOrRefuse is like lowerEpochs, but makes a Fetch fail if its leader epoch is from before the clients returned to the source. The
// consumer then validates its position first. Epoch 0 would not cause an error, because a broker that has never had an election accepts it.
// So the broker gets an unknown epoch, and raiseFetch turns the resulting error into FENCED_LEADER_EPOCH.
func (r *ReturnHandler) lowerOrRefuse(current, position int32) (newCurrent, newPosition int32) {
	if current >= 0 && current < r.epochShift {
		return math.MaxInt32, position
	}
	return r.lowerEpochs(current, position)
}

// lostPositions finds the partitions of an OffsetForLeaderEpoch request whose leader epoch existed only on a lost cluster. For each
// partition, it returns the log end offset at the time when the clients came back. The broker would return its present end offset, and the
// consumer would skip the records that were written since.
func (r *ReturnHandler) lostPositions(hdr protocol.RequestHeader, body []byte) map[partkey.Key]int64 {
	if hdr.Key != protocol.KeyOffsetForLeaderEpoch || len(r.ends) == 0 {
		return nil
	}
	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	if protocol.DecodeBody(hdr.Version, body, q) != nil {
		return nil
	}
	lost := map[partkey.Key]int64{}
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			if end, ok := r.ends.Of(t.Topic, p.Partition); ok && r.isLostClusterEpoch(p.CurrentLeaderEpoch, p.LeaderEpoch) {
				lost[partkey.Of(t.Topic, p.Partition)] = end
			}
		}
	}
	return lost
}

// isLostClusterEpoch reports whether the leader epoch of a consumer's position can only have come from the lost cluster. Such an epoch is
// above the source's real epoch, and below the raised epochs that the proxy shows to clients.
func (r *ReturnHandler) isLostClusterEpoch(current, position int32) bool {
	return current >= r.epochShift && current-r.epochShift < position && position < r.epochShift
}

func capEndOffsets(ends map[partkey.Key]int64, version int16, body []byte) ([]byte, error) {
	a := kmsg.NewPtrOffsetForLeaderEpochResponse()
	if err := protocol.DecodeBody(version, body, a); err != nil {
		return nil, err
	}
	for _, t := range a.Topics {
		for i, p := range t.Partitions {
			if end, ok := ends[partkey.Of(t.Topic, p.Partition)]; ok {
				t.Partitions[i].EndOffset = min(p.EndOffset, end)
			}
		}
	}
	return a.AppendTo(nil), nil
}
