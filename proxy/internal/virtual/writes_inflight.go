package virtual

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
)

// inflightWrites tracks the clients' writes to mirror topics that are in flight, so that a failback can wait for them to end (H10). A write
// is registered before its handler reads the ledger, and ends with the broker's response or when the connection closes. The zero value is
// ready for use, and is safe for concurrent use.
type inflightWrites struct {
	mu sync.Mutex
	// groups holds the writes in flight, grouped by when they began. New writes are added only to the last group.
	groups []*writeGroup
}

// writeGroup counts the clients' in-flight writes that began between two calls of inflightWrites.drain. Grouping lets a drain wait for
// earlier writes only, while new writes keep arriving.
type writeGroup struct {
	open   int
	closed bool
	empty  chan struct{} // closed once the group is closed and its last write has ended
}

// begin registers a write, so that a failback can wait for it to end (see drain). Call begin before reading the ledger. Then either the
// failback waits for the write, or the write sees the failback in the ledger.
func (w *inflightWrites) begin() (end func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	g := w.last()
	g.open++
	var once sync.Once
	return func() {
		once.Do(func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			g.open--
			w.removeIfDrained(g)
		})
	}
}

func (w *inflightWrites) last() *writeGroup {
	if len(w.groups) == 0 {
		w.groups = []*writeGroup{{empty: make(chan struct{})}}
	}
	return w.groups[len(w.groups)-1]
}

// removeIfDrained removes g if it is closed and has no writes left. The caller holds w.mu.
func (w *inflightWrites) removeIfDrained(g *writeGroup) {
	if g.closed && g.open == 0 {
		close(g.empty)
		w.groups = slices.DeleteFunc(w.groups, func(o *writeGroup) bool { return o == g })
	}
}

// drain waits until every write that began before the call has ended.
func (w *inflightWrites) drain(ctx context.Context) error {
	w.mu.Lock()
	g := w.last()
	g.closed = true
	w.groups = append(w.groups, &writeGroup{empty: make(chan struct{})})
	w.removeIfDrained(g)
	wait := slices.Clone(w.groups[:len(w.groups)-1])
	w.mu.Unlock()
	for _, g := range wait {
		if !ctxsync.Wait(ctx, g.empty) {
			return fmt.Errorf("client writes to mirror topics are not answered yet: %w", context.Cause(ctx))
		}
	}
	return nil
}

// DrainWrites waits until every write to a mirror topic that began before the call
// has ended. It fails only when ctx ends.
func (h *Handlers) DrainWrites(ctx context.Context) error { return h.writes.drain(ctx) }
