package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A detached topic's groups have the brokers' offsets, while a consumer that still runs has the source's. The proxy
// can't tell the two apart, and serving either kind would let the other skip records. So it serves no reads and takes
// no commits. Writes name no offset, and go on. None of this concerns a topic that keeps its offsets (detach_same_offsets.go).

// detachView is what the handlers need of ledger.View for topics that leave.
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

// detachStep returns the step that has closed a topic, or "" if it is open.
func (h *Handlers) detachStep(topic string) ledger.DetachStep {
	if d := h.detachment(topic); !d.KeepsOffsets() {
		return d.Step
	}
	return ""
}

// rewriting reports whether writes must wait for a copy of the log.
func (h *Handlers) rewriting(topic string) bool { return h.detachStep(topic) == ledger.Rewriting }

// partition returns the snapshot of a mirror partition for a request that deals in offsets. It returns nil if snapshot
// does, if a detach has closed the topic, or if a switch may still take its newest records back (W15).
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

// unserved returns the error for a read for which partition has returned nil. Clients report POLICY_VIOLATION to their
// application, and none resets its position for it.
func (h *Handlers) unserved(k partkey.Key) int16 {
	if h.detachStep(k.Topic) != ledger.Detached {
		return retryLater
	}
	return kerr.PolicyViolation.Code
}
