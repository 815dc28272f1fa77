package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// offsetFetchGroups is the first version of OffsetFetch that can name several groups.
const offsetFetchGroups = 8

// handleOffsetFetch shows the offsets that groups store for levelled topics as this side's clients need them.
func (h *Handlers) handleOffsetFetch(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrOffsetFetchRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	h.fetchOffsets(x, q, h.now().Add(arrivalWait))
}

// fetchOffsets asks again if a detach may have changed the response's meaning meanwhile. A detach changes the offsets that groups store
// from the source's numbering to the brokers'. Only the response tells which topics a request for all of them is about.
func (h *Handlers) fetchOffsets(x Exchange, q *kmsg.OffsetFetchRequest, deadline time.Time) {
	version := h.detach.DetachVersion()
	ask(x, q, func(r *kmsg.OffsetFetchResponse) {
		g := h.fetchedOffsets(q, r)
		switch {
		case len(g.all) == 0:
			// The response names no mirror partition, so no detach can concern it.
			g.convert(x, false, func() { replyKmsg(x, r) })
		case !g.unsure() && h.detach.DetachVersion() == version:
			// It is known which numbering the groups store, and no detach has changed that since the broker was asked.
			g.convert(x, false, func() { replyKmsg(x, r) })
		case h.now().Before(deadline):
			x.After(rereadPoll, func() { h.fetchOffsets(x, q, deadline) })
		default:
			for _, o := range g.all {
				o.refuse(groupWaits)
			}
			replyKmsg(x, r)
		}
	})
}

// keepsState reports whether an offset goes to an application that may compare it with old offsets in its own state.
// Kafka Streams restores a table from its source topic up to the group's offset, and would go too far with the brokers'.
// Such an application commits metadata and asks for stable offsets, which tools that measure a lag don't (H26). Unknown
// metadata may count from the old offset, so every client gets that.
func keepsState(q *kmsg.OffsetFetchRequest, metadata *string) bool {
	if metadata == nil || *metadata == "" {
		return false
	}
	return q.RequireStable || !translate.HoldsAtAnyOffset(*metadata)
}

// fetchedOffsets lists an answer's entries. A refusal concerns the whole group, because clients retry no error of a
// single partition but that of a pending transaction.
func (h *Handlers) fetchedOffsets(q *kmsg.OffsetFetchRequest, r *kmsg.OffsetFetchResponse) *groupOffsets {
	g := &groupOffsets{h: h}
	if r.Version < offsetFetchGroups {
		refuse := func(code int16) {
			for _, t := range r.Topics {
				for i := range t.Partitions {
					// Versions below 2 have no other field for the error.
					t.Partitions[i].Offset = -1
					t.Partitions[i].ErrorCode = code
				}
			}
			r.ErrorCode = code
			if r.Version >= 2 {
				r.Topics = nil
			}
		}
		for _, t := range r.Topics {
			for i := range t.Partitions {
				p := &t.Partitions[i]
				g.add(t.Topic, [16]byte{}, groupOffset{
					group:     q.Group,
					partition: p.Partition,
					offset:    &p.Offset,
					epoch:     &p.LeaderEpoch,
					refuse:    refuse,
					old:       keepsState(q, p.Metadata),
				})
			}
		}
		return g
	}
	for i := range r.Groups {
		group := &r.Groups[i]
		refuse := func(code int16) {
			group.ErrorCode = code
			group.Topics = nil
		}
		for _, t := range group.Topics {
			for j := range t.Partitions {
				p := &t.Partitions[j]
				g.add(t.Topic, t.TopicID, groupOffset{
					group:     group.Group,
					partition: p.Partition,
					offset:    &p.Offset,
					epoch:     &p.LeaderEpoch,
					refuse:    refuse,
					old:       keepsState(q, p.Metadata),
				})
			}
		}
	}
	return g
}
