package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// After a detach, a topic's groups store the brokers' offsets, while a consumer that still runs has the source's offsets. The proxy can't
// tell which kind of offset a request has, and a wrong guess would make the consumer skip records. So the proxy refuses reads and offset
// commits for the topic. Writes contain no offset, and are still served. None of this applies to a topic that keeps its offsets
// (detach_same_offsets.go).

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

// detachStep returns the step of a detach that has closed the topic for reads, or "" if the proxy still serves reads.
func (h *Handlers) detachStep(topic string) ledger.DetachStep {
	if d := h.detachment(topic); !d.KeepsOffsets() {
		return d.Step
	}
	return ""
}

// rewriting reports whether a detach is rewriting the topic's log, so that writes must wait.
func (h *Handlers) rewriting(topic string) bool { return h.detachStep(topic) == ledger.Rewriting }

// partition returns a mirror partition's ledger state for a request that involves offsets. It returns nil if [Handlers.snapshot] finds no
// usable state, or if a detach has closed the topic. It also returns nil while a switch may still remove the partition's newest records
// (W15).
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

// unavailableError returns the error for a read when [Handlers.partition] has returned nil. A detached topic gets POLICY_VIOLATION, because
// clients report that error to their application, and no client resets its position for it.
func (h *Handlers) unavailableError(k partkey.Key) int16 {
	if h.detachStep(k.Topic) != ledger.Detached {
		return retryLater
	}
	return kerr.PolicyViolation.Code
}
