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
	// In a ListOffsets request, these special timestamps select a partition's end offset, and the record with the largest timestamp.
	latest  = -1
	largest = -3
	// withOffsetNotAvailable is the first version of ListOffsets whose clients understand the error OFFSET_NOT_AVAILABLE (KIP-207).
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

// walkListOffsets calls f for each offset in a ListOffsets response. If f reports that the copy has not reached an offset, the offset is
// lowered to the copy's end. Spark and other applications store such offsets, so these must still be valid after a failover.
func (a *Response) walkListOffsets(r *kmsg.ListOffsetsResponse, f needVisitor) {
	number := 0
	now := time.Now()
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			n := zeroloss.Need{Key: partkey.Of(t.Topic, p.Partition), Safe: p.Offset, End: -1, Asked: now}
			for _, old := range p.OldStyleOffsets {
				n.Safe = max(n.Safe, old)
			}

			timestamp, known := a.timestamps[n.Key]
			isLatest := timestamp == latest
			byTimestamp := timestamp >= 0 || timestamp == largest
			// A search by timestamp finds a record, except in version 0, which returns the offsets of segments.
			found := known && a.Version > 0 && byTimestamp
			if found {
				// Everything below n.Safe must be copied before the response is released. That must include the record that was found.
				n.Safe++
			}
			if !a.uncommitted && (isLatest || found) {
				// A read_committed client assumes that all transactions below this offset have ended. Setting Stable makes the response
				// wait until their markers are copied too.
				n.Stable = n.Safe
			}

			number++
			if p.ErrorCode != 0 || n.Safe <= 0 {
				continue
			}
			if unmet := f(number, n); unmet != nil {
				a.lowerOffset(p, a.Policy.End(unmet), isLatest, found)
			}
		}
	}
}

// lowerOffset rewrites one partition of a ListOffsets response for zero_loss, so that it reveals no records that the destination lacks. The
// parameter end is where the destination's copy ends. If that is not known, the partition gets the error that a newly elected leader
// returns.
func (a *Response) lowerOffset(p *kmsg.ListOffsetsResponseTopicPartition, end zeroloss.VisibleEnd, isLatest, found bool) {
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
		// The record lies beyond the end of the copy, so the response says that no record has such a timestamp.
	case a.Version < withOffsetNotAvailable:
		p.ErrorCode = kerr.LeaderNotAvailable.Code
	default:
		p.ErrorCode = kerr.OffsetNotAvailable.Code
	}
}
