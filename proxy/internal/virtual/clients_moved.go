package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// movesView is the part of the in-memory ledger (ledger.View) that the handlers read to serve clients that have moved from the source. It
// provides the topic ids of both clusters, and the producers' state at each failover.
type movesView interface {
	moved.Failovers
	TopicID() ledger.ID
	TopicIDs(topic string) ledger.TopicIDs
	TopicByAlias(id [16]byte) (string, bool)
	FailoverProducers(r *ledger.PartitionState) *producers.FailoverState
	EachFailoverProducers(yield func(*producers.FailoverState) bool)
}

var _ movesView = (*ledger.View)(nil)

// needsEdit reports whether a request with this API key and version must go through EditRequest.
func (h *Handlers) needsEdit(hdr protocol.RequestHeader) bool {
	if h.mayShowHidden(hdr.Key) {
		return true
	}
	return h.moves != nil && (protocol.HasTopicIDs(hdr.Key, hdr.Version) || moved.NeedsEdit(h.moves, hdr.Key, hdr.Version))
}

// EditRequest changes a request just before it goes to the broker, and returns the edit to apply to the response. Clients that have moved
// still use the source's topic ids, so EditRequest replaces those with this cluster's. fromHandler is set if the proxy has built the
// request itself, instead of passing a client's on.
func (h *Handlers) EditRequest(hdr protocol.RequestHeader, fromHandler bool, body ...[]byte) moved.Edit {
	if h.moves == nil || len(body) == 0 {
		return nil
	}
	edit := moved.Errors(h.moves, h.members, hdr, body[0])
	switch {
	case !fromHandler && (hdr.Key == protocol.KeyProduce || hdr.Key == protocol.KeyFetch):
		// The proxy passes a client's Produce or Fetch straight on only if it has no mirrored topic. So its topic ids need no change.
		return edit
	case fromHandler && hdr.Key == protocol.KeyMetadata:
		return edit // No client sees the response.
	}
	return moved.TopicIDs(topicIDs{h}, hdr.Key, hdr.Version, body...).Then(h.withoutHidden(hdr, body...)).Then(edit)
}

// topicByAlias finds a mirror topic by an id that clients may use but that this cluster's brokers don't know.
func (h *Handlers) topicByAlias(id [16]byte) (string, bool) {
	if h.moves == nil {
		return "", false
	}
	return h.moves.TopicByAlias(id)
}

// topicIDs translates between the topic ids that clients use and the ids that this cluster's brokers use. Clients that have moved keep
// using the source's id for a mirror topic. If a new topic's id is not in the ledger yet, topicIDs uses the id from the brokers' metadata.
// It implements moved.IDs.
type topicIDs struct{ h *Handlers }

func (t topicIDs) Own(id [16]byte) [16]byte {
	name, ok := t.h.topicByAlias(id)
	if !ok {
		return id
	}
	if own := t.h.moves.TopicIDs(name).Own; !own.IsZero() {
		return own
	}
	for own, of := range t.h.unknownIDs.Range {
		if of == name {
			return own.([16]byte)
		}
	}
	return id
}

func (t topicIDs) Shown(own [16]byte) [16]byte {
	name, ok := t.h.mirrorTopic("", own)
	if !ok {
		return own
	}
	// Clients normally see the source's id for a mirrored topic. But if somebody has recreated the topic directly at the brokers, clients
	// must see its new id, or they would mistake it for the old topic (M22).
	if ids := t.h.moves.TopicIDs(name); !ids.Shown.IsZero() && (ids.Own == own || ids.Own.IsZero()) {
		return ids.Shown
	}
	return own
}
