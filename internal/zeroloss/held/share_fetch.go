package held

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

type acquired = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord

// Withheld are the records of one partition that the broker has acquired for a member, and that the member doesn't get.
type Withheld struct {
	zeroloss.Need // of all of them
	Ranges        []acquired
}

// shareFetch can't see whether the group reads only committed records, because the broker keeps that setting.
func (a *Answer) shareFetch(r *kmsg.ShareFetchResponse, f visit, last bool) {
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
				p.Records = a.safePart(p.Records, *unmet)
				p.AcquiredRecords, w.Ranges = split(p.AcquiredRecords, endOf(p.Records, 0))
				if last && a.Withheld != nil {
					a.Withheld(w)
				}
			}
			a.gives = a.gives || len(p.AcquiredRecords) > 0
		}
	}
}

// split returns the offsets below end, and the others.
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
