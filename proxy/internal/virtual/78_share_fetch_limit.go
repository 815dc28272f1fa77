package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file keeps a ShareFetch response within its size limit. Batches can grow when the proxy undoes the mirror's re-encoding, so some
// records may no longer fit. The broker has already locked them for the member. Releasing them would count as a delivery, and the broker
// gives a record up after a few deliveries (M12).
//
// So the proxy keeps these records, the surplus, for the member's next requests. It fetches nothing from the broker until the surplus is
// delivered.

// surplusRecords holds records of one partition that the broker has locked for a share group member, but that didn't fit into the
// ShareFetch response. The proxy keeps them for the member's next requests. Their offsets are those that clients see.
type surplusRecords struct {
	records []byte
	ranges  []acquiredRange
	// spans is the version of the mapping between the clients' offsets and the broker's when the records were fetched. If it changes, the
	// records may have been truncated.
	spans spanVersion
}

func (s *shareSession) hasSurplus() bool {
	for _, p := range s.parts {
		if p.surplus != nil {
			return true
		}
	}
	return false
}

// serveSurplus adds the partition's records that didn't fit into an earlier response (the surplus) to the response a, as far as there is
// room.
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

// fitToBudget fills the response up to the request's size limit. Batches that the proxy has decoded may have grown, so it first sets them
// aside. It then adds as many set-aside records as fit, including those left over from earlier responses.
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

// releaseSurplus returns RELEASE acknowledgements for the records that didn't fit into an earlier response (the surplus). It does so only
// if the member has dropped the partition, or if the proxy must no longer deliver the records. Other members would otherwise have to wait
// until the locks expire.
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
