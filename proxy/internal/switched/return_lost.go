package switched

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file handles consumers that come back from a lost cluster, on which they have read records that were never copied to this cluster.

// WithEnds gives the handler the log end offsets that this cluster had when the clients moved back to it, after the other cluster was lost.
// e lists only the partitions that had not been mirrored from the other cluster. The handler reports these offsets to consumers that
// validate their positions.
func (r *ReturnHandler) WithEnds(e returnnote.Ends) *ReturnHandler {
	r.ends = e
	return r
}

// lowerOrRefuse converts the leader epochs of a Fetch request into the source's epochs. If the consumer's metadata is from before the
// clients returned to the source, the Fetch must fail, so that the consumer validates its position first.
//
// lowerEpochs would send epoch 0 in that case, but a broker that has never had an election accepts epoch 0. So lowerOrRefuse sends an epoch
// that no broker knows. The proxy then replaces the broker's error with FENCED_LEADER_EPOCH (see raiseFetch).
func (r *ReturnHandler) lowerOrRefuse(current, position int32) (newCurrent, newPosition int32) {
	if current >= 0 && current < r.epochShift {
		return math.MaxInt32, position
	}
	return r.lowerEpochs(current, position)
}

// lostPositions handles an OffsetForLeaderEpoch request after the clients have moved back to this cluster from a lost one. It finds the
// partitions for which the consumer names a leader epoch that only the lost cluster had. For each, it returns this cluster's log end offset
// at the time of that move. The broker would return its present end offset instead, and the consumer would skip the records that were
// written since.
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

// isLostClusterEpoch is used after the destination was lost and the clients have moved back to the source. It reports whether the leader
// epoch of a consumer's position can only have come from the destination. The proxy adds epochShift to the source's epochs for these
// clients. So an epoch above the source's real epoch and below epochShift can't have come from the source.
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
