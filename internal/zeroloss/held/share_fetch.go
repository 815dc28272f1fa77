package held

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// acquired is a range of offsets in a ShareFetch response that the broker has locked for the member. It is a short name for kmsg's type.
type acquired = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord

// Withheld describes the records of one partition that a front has removed from a ShareFetch response, because the other cluster lacks
// them. The broker has already acquired them for the member, so the front must later release them for a new delivery.
type Withheld struct {
	zeroloss.Need // how far the partition must be copied before all of these records may be delivered
	Ranges        []acquired
}

// walkShareFetch calls f for each partition with acquired records, and removes the records that the destination doesn't have yet. A share
// group's isolation level is stored at the broker, so the front doesn't know whether transaction markers matter. For transactional records,
// it therefore sets [zeroloss.Need].Unsure, which is safe at either level.
func (a *Response) walkShareFetch(r *kmsg.ShareFetchResponse, f needVisitor, last bool) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			number++
			if len(p.AcquiredRecords) == 0 {
				continue
			}
			n := zeroloss.Need{Key: partkey.Of("", p.Partition), ID: t.TopicID, End: -1, Unsure: transactional(p.Records)}
			for _, r := range p.AcquiredRecords {
				n.Safe = max(n.Safe, r.LastOffset+1)
			}
			if n.Unsure {
				n.Stable = n.Safe
			}
			if unmet := f(number, n); unmet != nil {
				w := Withheld{Need: *unmet}
				p.Records = a.releasableBatches(p.Records, *unmet)
				p.AcquiredRecords, w.Ranges = split(p.AcquiredRecords, endOf(p.Records, 0))
				if last && a.OnWithheld != nil {
					a.OnWithheld(w)
				}
			}
			a.hasReleasable = a.hasReleasable || len(p.AcquiredRecords) > 0
		}
	}
}

// split divides offset ranges into the parts below end and the remaining parts.
func split(all []acquired, end int64) (below, rest []acquired) {
	for _, r := range all {
		if r.FirstOffset < end {
			below = append(below, r)
			below[len(below)-1].LastOffset = min(r.LastOffset, end-1)
		}
		r.FirstOffset = max(r.FirstOffset, end)
		if r.FirstOffset <= r.LastOffset {
			rest = append(rest, r)
		}
	}
	return below, rest
}

// transactional reports whether any batch belongs to a transaction.
func transactional(records []byte) bool {
	for {
		b, rest, err := protocol.NextBatch(records)
		records = rest
		if err != nil || b.IsTransactional() {
			return err == nil
		}
	}
}
