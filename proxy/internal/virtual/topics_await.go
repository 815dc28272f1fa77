package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// When a client deletes a failed-over topic or adds partitions to it, the proxy delays the response until the ledger reflects the change.
// The client's next request then finds the new partitions writable, or the deleted topic's name free. After ledgerWait the proxy responds
// anyway, and clients retry until the ledger is updated.
const (
	ledgerWait = 8 * time.Second
	ledgerPoll = 20 * time.Millisecond
)

// topicChangeNotifier is an optional interface of the in-memory ledger (View). The proxy uses it to tell this instance's mirrors that a
// client has deleted a topic or added partitions, so that they update the ledger soon.
type topicChangeNotifier interface{ NotifyTopicsChanged() }

var _ topicChangeNotifier = (*ledger.View)(nil)

// mustAwaitLedger reports whether the response to a change of a topic must wait until the ledger reflects the change.
func (h *Handlers) mustAwaitLedger(topic string) bool {
	_, ok := h.view.(topicChangeNotifier)
	return ok && h.view.HasTopic(topic)
}

// awaitLedger calls done once updated returns true. It waits at most ledgerWait or half of the request's timeout, whichever is shorter, and
// then calls done anyway.
func (h *Handlers) awaitLedger(x Exchange, timeoutMillis int32, updated func() bool, done func()) {
	view, ok := h.view.(topicChangeNotifier)
	limit := h.now().Add(min(ledgerWait, time.Duration(timeoutMillis)*time.Millisecond/2))
	var poll func()
	poll = func() {
		if !ok || updated() {
			done()
			return
		}
		// This makes the mirrors look for deleted topics and new partitions. It is repeated at each poll, because the brokers' metadata may
		// not show the client's change at first.
		view.NotifyTopicsChanged()
		if h.now().Before(limit) {
			x.After(ledgerPoll, poll)
		} else {
			done()
		}
	}
	poll()
}
