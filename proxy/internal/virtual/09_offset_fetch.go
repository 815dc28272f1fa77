package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// offsetFetchGroups is the first version of OffsetFetch that can name several groups.
const offsetFetchGroups = 8

// handleOffsetFetch serves an OffsetFetch. After a detach with same_offsets, groups store the brokers' offsets. But the proxy's clients see
// the same offsets only for newer records. So handleOffsetFetch converts a stored offset that refers to a record from before the detach.
func (h *Handlers) handleOffsetFetch(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrOffsetFetchRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	h.fetchOffsets(x, q, h.now().Add(switchWait))
}

// fetchOffsets sends an OffsetFetch to the broker, and converts the offsets in the response. A detach rewrites groups' committed offsets,
// so the request is repeated if a detach may have run meanwhile. That can be checked only after the response, because a request for all of
// a group's offsets lists no topics.
func (h *Handlers) fetchOffsets(x Exchange, q *kmsg.OffsetFetchRequest, deadline time.Time) {
	version := h.detach.DetachVersion()
	sendRequest(x, q, func(r *kmsg.OffsetFetchResponse) {
		g := h.fetchedOffsets(q, r)
		switch {
		case len(g.all) == 0:
			// The response has no mirror partition, so no detach can affect it.
			g.convert(x, false, func() { replyKmsg(x, r) })
		case !g.numberingUnknown() && h.detach.DetachVersion() == version:
			// It is known which numbering the groups store, and no detach has changed the numbering since the request was sent.
			g.convert(x, false, func() { replyKmsg(x, r) })
		case h.now().Before(deadline):
			x.After(ledgerSyncPoll, func() { h.fetchOffsets(x, q, deadline) })
		default:
			for _, o := range g.all {
				o.refuse(groupRetryLater)
			}
			replyKmsg(x, r)
		}
	})
}

// mayCompareOffsets reports whether the client needs a committed offset as it was before a detach renumbered it. That is so if the
// application compares the offset with other offsets from before the detach. For example, Kafka Streams restores a table by reading up to
// the group's offset, and a renumbered, higher offset would make it read too far.
//
// Such an application is recognised by two signs: its offset has metadata, and its request has RequireStable. Tools that measure lag don't
// set RequireStable (H26). If the metadata has an unknown format, it may be relative to the old offset, so the result is true for every
// client.
func mayCompareOffsets(q *kmsg.OffsetFetchRequest, metadata *string) bool {
	if metadata == nil || *metadata == "" {
		return false
	}
	return q.RequireStable || !translate.ValidAtAnyOffset(*metadata)
}

// fetchedOffsets lists the mirrored partitions' entries in an OffsetFetch response. Each entry gets a function refuse, for the case that
// its offset can't be converted now. That function sets the error for the whole group, because the only partition error that clients retry
// is the one for a pending transaction.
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
					group:          q.Group,
					partition:      p.Partition,
					offset:         &p.Offset,
					epoch:          &p.LeaderEpoch,
					refuse:         refuse,
					needsOldOffset: mayCompareOffsets(q, p.Metadata),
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
					group:          group.Group,
					partition:      p.Partition,
					offset:         &p.Offset,
					epoch:          &p.LeaderEpoch,
					refuse:         refuse,
					needsOldOffset: mayCompareOffsets(q, p.Metadata),
				})
			}
		}
	}
	return g
}
