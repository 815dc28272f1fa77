package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Through the proxy, clients see a mirrored record at the offset that it had on the source. The brokers store the record at another offset.
// A detach converts the groups' committed offsets to the brokers' numbering, but a consumer that still runs has the old one. The proxy
// can't tell which numbering a request uses, and a wrong guess would make the consumer skip records.
//
// So the proxy refuses reads and offset commits for a detached topic. Writes contain no offset, and are still served. None of this applies
// to a detach with same_offsets (detach_same_offsets.go).

// detachView is the part of the in-memory ledger (ledger.View) that the handlers read to find out which topics are detached, or are
// prepared for a detach.
type detachView interface {
	AnyDetached() bool
	Detachment(topic string) ledger.Detachment
	DetachVersion() uint64
	AnyFilled() bool
	FilledForDetach(topic string) bool
	GroupTranslationID(topic, group string) string
	ledger.Notes
}

var _ detachView = (*ledger.View)(nil)

func (h *Handlers) anyDetached() bool { return h.detach != nil && h.detach.AnyDetached() }

func (h *Handlers) detachment(topic string) ledger.Detachment {
	if !h.anyDetached() {
		return ledger.Detachment{}
	}
	return h.detach.Detachment(topic)
}

// detachStep returns the step that a topic's detach has reached. Any step means that the proxy refuses reads of the topic. The result is ""
// if there is no detach, or if the detach leaves the offsets unchanged.
func (h *Handlers) detachStep(topic string) ledger.DetachStep {
	if d := h.detachment(topic); !d.KeepsOffsets() {
		return d.Step
	}
	return ""
}

// rewriting reports whether a detach is rewriting the topic's log, so that writes must wait.
func (h *Handlers) rewriting(topic string) bool { return h.detachStep(topic) == ledger.Rewriting }

// partition returns a mirrored partition's ledger state for a request that involves offsets. It returns nil if the request must not be
// served:
//   - The ledger state is missing, unreadable or outdated (see [Handlers.snapshot]).
//   - A detach is changing the topic's offsets, or has changed them.
//   - A switch is under way, and the partition's newest records would be hidden if it were abandoned (W15).
func (h *Handlers) partition(k partkey.Key, id [16]byte) *ledger.Partition {
	if h.detachStep(k.Topic) != "" {
		return nil
	}
	p := h.snapshot(k, id)
	if h.switches != nil && h.switches.ReadersMustWait(p) {
		return nil
	}
	return p
}

// unavailableError returns the error for a read of a partition that the proxy can't serve. The error is retriable unless the topic is
// detached. A detached topic gets POLICY_VIOLATION, because clients report that error to their application, and no client resets its
// position for it.
func (h *Handlers) unavailableError(k partkey.Key) int16 {
	if h.detachStep(k.Topic) != ledger.Detached {
		return retryLater
	}
	return kerr.PolicyViolation.Code
}
