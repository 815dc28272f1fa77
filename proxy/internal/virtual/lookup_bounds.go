package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Handlers work through a request's partitions one after the other. A consumer that has just connected requests hundreds of partitions, and
// would wait for several round trips for each. So the handlers first request the data that most partitions need, for all partitions at
// once.

// prefetchBounds gets the log start and end of all the readers' partitions at once, with two ListOffsets requests. It ignores errors: a
// reader that is left without bounds will request them itself, and report the error then. Each reader must call dropStaleBounds before it
// uses the bounds.
func prefetchBounds(readers []*logReader, done func()) {
	if len(readers) < 2 {
		done()
		return
	}
	h := readers[0].h
	x := readers[0].x
	isolation := readers[0].isolation
	_, hi, ok := x.UpstreamVersion(protocol.KeyListOffsets)
	if !ok || hi < 1 || isThrottled(x) {
		done()
		return
	}
	under := map[partkey.Key]*ledger.Partition{}
	readers = slices.DeleteFunc(readers, func(r *logReader) bool {
		if _, twice := under[r.key]; twice || r.isolation != isolation { // A broker refuses a partition that is listed twice.
			return true
		}
		under[r.key] = h.view.Partition(r.key.Topic, r.key.Partition)
		return false
	})
	var starts listedOffsets
	listAll(readers, hi, protocol.TimestampEarliest, func(l listedOffsets) { starts = l })
	listAll(readers, hi, protocol.TimestampLatest, func(ends listedOffsets) {
		for _, r := range readers {
			if start, end, p := starts[r.key], ends[r.key], under[r.key]; start != nil && end != nil && p != nil {
				r.start = start.Offset
				r.end = limitToVisible(p, end.Offset)
				r.leader = end.LeaderEpoch
				r.hasBounds = true
				r.private = nil
				r.prefetchedUnder = p
			}
		}
		done()
	})
}

// dropStaleBounds discards the log start and end that prefetchBounds has stored in r, if they may be outdated. That is the case if the
// partition's ledger state has changed after prefetchBounds ran.
func (r *logReader) dropStaleBounds(now *ledger.Partition) {
	if was := r.prefetchedUnder; was != nil && (was.Record != now.Record || was.Log != now.Log) {
		s := nativeSpan(now.Log)
		// The bounds stay valid if the only change is a switch's failover, and the log did not grow before that failover. This exception
		// saves time, because hundreds of partitions can fail over during one request.
		r.hasBounds = r.hasBounds && was.Prepared() && r.failedOverAtEnd(s, now.Log)
	}
	r.prefetchedUnder = nil
}

// failedOverAtEnd reports whether the partition has failed over with the same log end and the same leader epoch that r has read from the
// broker. s is the part of the log that begins at the failover, or nil without a failover.
func (r *logReader) failedOverAtEnd(s *epoch.Span, l *epoch.Log) bool {
	return s != nil && s.PStart == r.end && l.NativeEpoch() == r.leader
}

// listedOffsets holds the successful results of a ListOffsets response, by partition. It is used to get the log starts or ends of many
// partitions at once.
type listedOffsets map[partkey.Key]*kmsg.ListOffsetsResponseTopicPartition

func listAll(readers []*logReader, version int16, timestamp int64, cb func(listedOffsets)) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = min(version, firstLocalOffsets)
	req.ReplicaID = -1
	req.IsolationLevel = readers[0].isolation
	for i, r := range readers {
		if i == 0 || readers[i-1].key.Topic != r.key.Topic {
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: r.key.Topic})
		}
		t := &req.Topics[len(req.Topics)-1]
		part := kmsg.NewListOffsetsRequestTopicPartition()
		part.Partition = r.key.Partition
		part.Timestamp = timestamp
		t.Partitions = append(t.Partitions, part)
	}
	sendRequest(readers[0].x, req, func(resp *kmsg.ListOffsetsResponse) {
		found := listedOffsets{}
		for _, t := range resp.Topics {
			for i := range t.Partitions {
				if a := &t.Partitions[i]; a.ErrorCode == 0 {
					found[partkey.Of(t.Topic, a.Partition)] = a
				}
			}
		}
		cb(found)
	})
}

// recheckNative checks that the broker has lost no records from before the failover. c is the same check, made earlier for all of the
// request's partitions together. If c failed, cb gets its error. A passed check is valid only for nativeCheckTTL, so an older one is
// repeated.
func (r *logReader) recheckNative(c *nativeCheck, now *ledger.Partition, cb func(code int16)) {
	if c.code != 0 {
		cb(c.code)
		return
	}
	r.checkNative(now, false, cb)
}
