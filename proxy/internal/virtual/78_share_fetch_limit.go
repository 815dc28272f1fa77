package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Batches that are restored to their source form can exceed a ShareFetch's size limit, but the broker has already locked their records for
// the member. Releasing the records would use up one of their few deliveries each time (M12). So the proxy keeps the records that don't
// fit, the surplus, for the member's next requests. It fetches nothing from the broker until the surplus is delivered.

// surplusRecords holds records of one partition that the broker has locked for a share group member, but that didn't fit into the
// ShareFetch response. The proxy keeps them for the member's next requests. Their offsets are those that clients see.
type surplusRecords struct {
	records []byte
	ranges  []acquiredRange
	spans   spanVersion // the version of the log's offset mapping when the records were found to be visible
}

func (s *shareSession) hasSurplus() bool {
	for _, p := range s.parts {
		if p.surplus != nil {
			return true
		}
	}
	return false
}

// serveSurplus moves as many of a partition's surplus records into the response as fit.
func (p *sharePart) serveSurplus(a *kmsg.ShareFetchResponseTopicPartition, room *byteBudget) {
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
	left := rangeSplitter{ranges: s.ranges}
	left.takeBelow(end, func(r acquiredRange) { a.AcquiredRecords = append(a.AcquiredRecords, r) })
	s.records = s.records[n:]
	s.ranges = left.ranges
	if len(s.records) == 0 {
		p.surplus = nil
	}
}

// fitToBudget keeps the response within the request's size limit, and adds surplus records that didn't fit into earlier responses.
func (f *shareFetch) fitToBudget() {
	room := byteBudget{int(min(f.q.MaxBytes, brokerFetchMax)), true}
	for _, g := range f.acquired {
		if a := g.response; g.recoded() && len(a.Records) > 0 {
			// These records have their own buffer, so they can be kept after the exchange ends.
			g.part.surplus = &surplusRecords{a.Records, a.AcquiredRecords, spanVersionOf(g.log)}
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
			if a := f.responseFor(p); a.ErrorCode == 0 && len(a.Records) == 0 {
				p.serveSurplus(a, &room)
				f.servedSurplus = true
			}
		}
	}
}

// responseFor returns a partition's entry in the broker's response. It adds an empty entry if there is none.
func (f *shareFetch) responseFor(p *sharePart) *kmsg.ShareFetchResponseTopicPartition {
	if i := slices.IndexFunc(f.acquired, func(g *acquiredPart) bool { return g.part == p }); i >= 0 {
		return f.acquired[i].response
	}
	t := kmsg.ShareFetchResponseTopic{TopicID: p.id, Partitions: []kmsg.ShareFetchResponseTopicPartition{p.emptyResponse(0)}}
	f.r.Topics = append(f.r.Topics, t)
	return &t.Partitions[0]
}

// releaseSurplus returns the acknowledgements that release a partition's surplus records, if the member no longer wants them or may no
// longer get them. Other members would otherwise have to wait until the locks expire.
func (f *shareFetch) releaseSurplus(p *sharePart) []acknowledgement {
	s := p.surplus
	if s == nil {
		return nil
	}

	switch now := f.h.shareSnapshot(p); {
	case !p.wanted:
		// The member has taken the partition out of its session.
	case now == nil || spanVersionOf(now) != s.spans:
		// This instance has no fresh ledger entry, or the log's offset mapping has changed. So the records may have been truncated since
		// the broker returned them.
	case f.servable(p):
		return nil // The member will get the surplus with its next requests.
	}

	var acks []acknowledgement
	for _, r := range s.ranges {
		acks = append(acks, acknowledgement{FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{ackRelease}})
	}
	physical, _ := p.unacked.translateAcks(acks) // If the translation fails, the locks simply expire.
	p.unacked.removeAcked(acks)
	p.surplus = nil
	return physical
}
