package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Restored batches can outgrow the limit of a ShareFetch, but the broker has locked their records already. A release would
// use up one of their few deliveries each time (M12). So what doesn't fit waits here for the member's next requests, as it
// would in the member's own buffer, and the broker is asked for nothing meanwhile.

// surplus is what a member has locked in one partition and not got yet, in virtual offsets.
type surplus struct {
	records []byte
	ranges  []acquiredRange
	spans   spanSet // under which the records were live
}

func (s *shareSession) hasSurplus() bool {
	for _, p := range s.parts {
		if p.surplus != nil {
			return true
		}
	}
	return false
}

// serve moves as much of a partition's surplus into its answer as there is room for.
func (p *sharePart) serve(a *kmsg.ShareFetchResponseTopicPartition, room *room) {
	s := p.surplus
	n := 0
	end := int64(0)
	for {
		b, _, err := protocol.NextBatch(s.records[n:])
		if err != nil || !room.take(len(b)) {
			break
		}
		n += len(b)
		end = b.NextOffset()
	}
	a.Records = s.records[:n]
	a.AcquiredRecords = nil
	left := sorter{ranges: s.ranges}
	left.below(end, func(r acquiredRange) { a.AcquiredRecords = append(a.AcquiredRecords, r) })
	s.records = s.records[n:]
	s.ranges = left.ranges
	if len(s.records) == 0 {
		p.surplus = nil
	}
}

// fit makes the answer keep the request's limit, and fills it from the surplus of earlier ones.
func (f *shareFetch) fit() {
	room := room{int(min(f.q.MaxBytes, brokerFetchMax)), true}
	for _, g := range f.got {
		if a := g.answer; g.recoded() && len(a.Records) > 0 { // these records have a buffer of their own
			g.part.surplus = &surplus{a.Records, a.AcquiredRecords, spansOf(g.log)}
			a.Records = nil
			a.AcquiredRecords = nil
		}
	}
	for _, t := range f.r.Topics {
		for _, a := range t.Partitions {
			room.bytes -= len(a.Records)
			room.empty = room.empty && len(a.Records) == 0
		}
	}
	for _, p := range f.s.parts {
		if p.surplus != nil && f.fetches() {
			if a := f.answerOf(p); a.ErrorCode == 0 && len(a.Records) == 0 {
				p.serve(a, &room)
				f.served = true
			}
		}
	}
}

// answerOf returns a partition's entry in the broker's answer, which it adds if there is none.
func (f *shareFetch) answerOf(p *sharePart) *kmsg.ShareFetchResponseTopicPartition {
	if i := slices.IndexFunc(f.got, func(g *acquired) bool { return g.part == p }); i >= 0 {
		return f.got[i].answer
	}
	t := kmsg.ShareFetchResponseTopic{TopicID: p.id, Partitions: []kmsg.ShareFetchResponseTopicPartition{p.emptyAnswer(0)}}
	f.r.Topics = append(f.r.Topics, t)
	return &t.Partitions[0]
}

// giveBack returns the acknowledgements that release a surplus which the member no longer wants, or may no longer get. Other members
// would otherwise have to wait until its locks run out.
func (f *shareFetch) giveBack(p *sharePart) []acknowledgement {
	s := p.surplus
	if s == nil {
		return nil
	}

	switch now := f.h.shareLog(p); {
	case !p.wanted:
		// The member has taken the partition out of its session.
	case now == nil || spansOf(now) != s.spans:
		// This instance has no fresh ledger entry, or the entry's spans, which say what is hidden, have changed. So the records may
		// have been cut since the broker handed them out.
	case f.servable(p):
		return nil // The member will get the surplus with its next requests.
	}

	var acks []acknowledgement
	for _, r := range s.ranges {
		acks = append(acks, acknowledgement{FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{ackRelease}})
	}
	physical, _ := p.held.physical(acks) // after a failure, the locks run out
	p.held.settle(acks)
	p.surplus = nil
	return physical
}
