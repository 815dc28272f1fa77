package switched

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file takes consumers back that have read further on a lost cluster than this one had followed.

// WithEnds lets r tell consumers where the logs ended that had not followed a lost cluster.
func (r *Return) WithEnds(e returnnote.Ends) *Return {
	r.ends = e
	return r
}

// lowerOrRefuse keeps a consumer from fetching before it has checked its position. A broker that has never had an election
// fences no epoch, so it gets one that it doesn't know. Its refusal then becomes FENCED_LEADER_EPOCH.
func (r *Return) lowerOrRefuse(current, position int32) (newCurrent, newPosition int32) {
	if current >= 0 && current < r.raise {
		return math.MaxInt32, position
	}
	return r.lower(current, position)
}

// lostPositions finds the partitions of an OffsetForLeaderEpoch whose epoch only a lost cluster had, and returns where the
// clients have left them. The broker would answer with its present end, and a consumer would skip what was written since.
func (r *Return) lostPositions(hdr protocol.RequestHeader, body []byte) map[partkey.Key]int64 {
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
			if end, ok := r.ends.Of(t.Topic, p.Partition); ok && r.onlyLost(p.CurrentLeaderEpoch, p.LeaderEpoch) {
				lost[partkey.Of(t.Topic, p.Partition)] = end
			}
		}
	}
	return lost
}

// onlyLost reports whether a position's epoch lies between the source's own and the raised ones.
func (r *Return) onlyLost(current, position int32) bool {
	return current >= r.raise && current-r.raise < position && position < r.raise
}

func endAt(ends map[partkey.Key]int64, version int16, body []byte) ([]byte, error) {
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
