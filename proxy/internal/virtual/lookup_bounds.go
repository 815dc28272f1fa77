package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Handlers work through a request's partitions one after the other. A consumer that connects names hundreds of them, and
// would wait for several round trips for each. So the handlers first ask for what most of them need, all at once.

// survey finds the log start and end (the bounds) for all readers of one client request, with two ListOffsets. A reader that it leaves
// unbounded asks by itself later, and then learns the reason. Each reader must call stillSurveyed when its turn comes.
func survey(readers []*reader, done func()) {
	if len(readers) < 2 {
		done()
		return
	}
	h := readers[0].h
	x := readers[0].x
	isolation := readers[0].isolation
	_, hi, ok := x.UpstreamVersion(protocol.KeyListOffsets)
	if !ok || hi < 1 || muted(x) {
		done()
		return
	}
	under := map[partkey.Key]*ledger.Partition{}
	readers = slices.DeleteFunc(readers, func(r *reader) bool {
		if _, twice := under[r.key]; twice || r.isolation != isolation { // a broker refuses a partition that is named twice
			return true
		}
		under[r.key] = h.view.Partition(r.key.Topic, r.key.Partition)
		return false
	})
	var starts listed
	listAll(readers, hi, protocol.TimestampEarliest, func(l listed) { starts = l })
	listAll(readers, hi, protocol.TimestampLatest, func(ends listed) {
		for _, r := range readers {
			if start, end, p := starts[r.key], ends[r.key], under[r.key]; start != nil && end != nil && p != nil {
				r.start = start.Offset
				r.end = frozen(p, end.Offset)
				r.leader = end.LeaderEpoch
				r.bounded = true
				r.private = nil
				r.surveyed = p
			}
		}
		done()
	})
}

// stillSurveyed drops the bounds from a survey if the partition's ledger entry has changed since, because they may be outdated.
func (r *reader) stillSurveyed(now *ledger.Partition) {
	if was := r.surveyed; was != nil && (was.Record != now.Record || was.Log != now.Log) {
		s := nativeSpan(now.Log)
		// The bounds still hold if the change is the failover that a switch had prepared, and the log has not grown before it. After a
		// switch, hundreds of those land during one request, and asking again for each would be slow.
		r.bounded = r.bounded && was.Prepared() && r.endsAt(s, now.Log)
	}
	r.surveyed = nil
}

// endsAt reports whether a failover has happened just where the reader saw the log end, and under the same leader. s is the stretch of
// l that clients write since the failover, or nil without one.
func (r *reader) endsAt(s *epoch.Span, l *epoch.Log) bool {
	return s != nil && s.PStart == r.end && l.NativeEpoch() == r.leader
}

// listed holds the answers to ListOffsets that have no error.
type listed map[partkey.Key]*kmsg.ListOffsetsResponseTopicPartition

func listAll(readers []*reader, version int16, timestamp int64, cb func(listed)) {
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
	ask(readers[0].x, req, func(resp *kmsg.ListOffsetsResponse) {
		found := listed{}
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

// stillSound repeats a check that was made for all partitions together, if it is no longer recent.
func (r *reader) stillSound(c *nativeCheck, now *ledger.Partition, cb func(code int16)) {
	if c.code != 0 {
		cb(c.code)
		return
	}
	r.sound(now, false, cb)
}
