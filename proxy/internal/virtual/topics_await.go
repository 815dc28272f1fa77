package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The proxy answers a change of a failed-over topic only when the ledger knows of it. The client's next request then
// finds a new partition writable, and a deleted topic's name free. After ledgerWait it answers all the same, and
// clients retry until the ledger has followed.
const (
	ledgerWait = 8 * time.Second
	ledgerPoll = 20 * time.Millisecond
)

// nudger is a view that a mirror keeps true to the destination's topics.
type nudger interface{ NotifyTopicsChanged() }

var _ nudger = (*ledger.View)(nil)

// awaits reports whether the answer to a change of a topic waits for the ledger.
func (h *Handlers) awaits(topic string) bool {
	_, ok := h.view.(nudger)
	return ok && h.view.HasTopic(topic)
}

// awaitLedger calls done when fits reports true, or when half of the request's timeout has passed.
func (h *Handlers) awaitLedger(x Exchange, timeoutMillis int32, fits func() bool, done func()) {
	view, ok := h.view.(nudger)
	limit := h.now().Add(min(ledgerWait, time.Duration(timeoutMillis)*time.Millisecond/2))
	var look func()
	look = func() {
		if !ok || fits() {
			done()
			return
		}
		view.NotifyTopicsChanged() // again and again, because the brokers may not show the change yet
		if h.now().Before(limit) {
			x.After(ledgerPoll, look)
		} else {
			done()
		}
	}
	look()
}
