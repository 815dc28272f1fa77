package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// movesView is what the handlers need of ledger.View for clients that move here.
type movesView interface {
	moved.Stops
	TopicID() ledger.ID
	TopicIDs(topic string) ledger.TopicIDs
	TopicByAlias(id [16]byte) (string, bool)
	FailoverProducers(r *ledger.PartitionState) *producers.Stop
	EachFailoverProducers(yield func(*producers.Stop) bool)
}

var _ movesView = (*ledger.View)(nil)

// edits reports whether Outgoing needs to see the requests of an API.
func (h *Handlers) edits(hdr protocol.RequestHeader) bool {
	return h.moves != nil && (protocol.HasTopicIDs(hdr.Key, hdr.Version) || moved.Concerns(h.moves, hdr.Key, hdr.Version))
}

// Outgoing puts the brokers' topic ids into a request just before it is sent, and
// returns the edit for its answer. asked is set if a handler made the request.
func (h *Handlers) Outgoing(hdr protocol.RequestHeader, asked bool, body ...[]byte) moved.Edit {
	if h.moves == nil || len(body) == 0 {
		return nil
	}
	edit := moved.Errors(h.moves, h.members, hdr, body[0])
	switch {
	case !asked && (hdr.Key == protocol.KeyProduce || hdr.Key == protocol.KeyFetch):
		return edit // these are passed on only if they name no mirror topic
	case asked && hdr.Key == protocol.KeyMetadata:
		return edit // no client sees the answer
	}
	return moved.TopicIDs(topicIDs{h}, hdr.Key, hdr.Version, body...).Then(edit)
}

// aliased finds a mirror topic by an id that the brokers don't know.
func (h *Handlers) aliased(id [16]byte) (string, bool) {
	if h.moves == nil {
		return "", false
	}
	return h.moves.TopicByAlias(id)
}

// topicIDs implements moved.IDs. Between a topic's creation and the record that
// names its id, it goes by the id that the brokers' metadata showed.
type topicIDs struct{ h *Handlers }

func (t topicIDs) Own(id [16]byte) [16]byte {
	name, ok := t.h.aliased(id)
	if !ok {
		return id
	}
	if own := t.h.moves.TopicIDs(name).Own; !own.IsZero() {
		return own
	}
	for own, of := range t.h.strangers.Range {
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
	// A topic that was recreated without Lockstep must show a different id, or clients would take it for the old one
	// (M22).
	if ids := t.h.moves.TopicIDs(name); !ids.Shown.IsZero() && (ids.Own == own || ids.Own.IsZero()) {
		return ids.Shown
	}
	return own
}
