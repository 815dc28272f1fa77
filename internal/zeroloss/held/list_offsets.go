package held

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// These timestamps ask for a partition's end, and for its record with the largest timestamp.
	latest  = -1
	largest = -3
	// withOffsetNotAvailable is the first version of ListOffsets whose clients know that error (KIP-207).
	withOffsetNotAvailable = 5
)

func (q *Request) readListOffsets(version int16, body []byte) {
	r := kmsg.NewPtrListOffsetsRequest()
	if protocol.DecodeBody(version, body, r) != nil {
		return
	}
	q.uncommitted = r.IsolationLevel == 0
	q.timestamps = map[partkey.Key]int64{}
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			q.timestamps[partkey.Of(t.Topic, p.Partition)] = p.Timestamp
		}
	}
}

// listOffsets waits too, because Spark and others store its answers.
func (a *Answer) listOffsets(r *kmsg.ListOffsetsResponse, f visit) {
	number := 0
	now := time.Now()
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			n := zeroloss.Need{Key: partkey.Of(t.Topic, p.Partition), Safe: p.Offset, End: -1, Asked: now}
			for _, old := range p.OldStyleOffsets {
				n.Safe = max(n.Safe, old)
			}

			asked, known := a.timestamps[n.Key]
			isLatest := asked == latest
			byTimestamp := asked >= 0 || asked == largest
			// A search by timestamp finds a record, except in version 0, which returns the offsets of segments.
			found := known && a.Version > 0 && byTimestamp
			if found {
				// Safe is the offset below which all must be copied before the response passes. Here that includes the record found.
				n.Safe++
			}
			if !a.uncommitted && (isLatest || found) {
				// A read_committed client takes all transactions below this offset for ended. Stable makes the response wait until their
				// markers are copied too.
				n.Stable = n.Safe
			}

			number++
			if p.ErrorCode != 0 || n.Safe <= 0 {
				continue
			}
			if unmet := f(number, n); unmet != nil {
				a.lowerOffset(p, a.Gate.End(unmet), isLatest, found)
			}
		}
	}
}

// lowerOffset answers as if the log ended at the safe offset. Where that is not known, it answers as a new leader does.
func (a *Answer) lowerOffset(p *kmsg.ListOffsetsResponseTopicPartition, end zeroloss.End, isLatest, found bool) {
	if !a.uncommitted {
		end.Safe = min(end.Safe, end.Stable)
	}
	if end.Known && isLatest {
		p.Offset = min(p.Offset, end.Safe)
		for i, old := range p.OldStyleOffsets {
			p.OldStyleOffsets[i] = min(old, end.Safe)
		}
		return
	}

	p.Offset = -1
	p.Timestamp = -1
	p.LeaderEpoch = -1
	p.OldStyleOffsets = nil
	switch {
	case end.Known && found:
		// The record lies beyond the safe end, so the client hears that no record has such a timestamp.
	case a.Version < withOffsetNotAvailable:
		p.ErrorCode = kerr.LeaderNotAvailable.Code
	default:
		p.ErrorCode = kerr.OffsetNotAvailable.Code
	}
}
