package virtual

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// writes counts the clients' writes to mirror topics that are under way. A write begins before the view is checked, and
// ends with the broker's answer or with the connection. A partition that leaves STOPPED waits for them (H10). The zero
// value is ready and safe for concurrent use.
type writes struct {
	mu     sync.Mutex
	groups []*writeGroup // new writes join the last group; the others are closed
}

// writeGroup holds the writes that began between two drains.
type writeGroup struct {
	open   int
	closed bool
	empty  chan struct{} // closed once the group is closed and its last write has ended
}

// begin registers a write. Call it before reading the view. Then either a drain waits for the write, or the write sees
// the state that the drain's caller saw.
func (w *writes) begin() (end func()) {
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
			w.settle(g)
		})
	}
}

func (w *writes) last() *writeGroup {
	if len(w.groups) == 0 {
		w.groups = []*writeGroup{{empty: make(chan struct{})}}
	}
	return w.groups[len(w.groups)-1]
}

// settle removes a group that is closed and empty. The caller holds w.mu.
func (w *writes) settle(g *writeGroup) {
	if g.closed && g.open == 0 {
		close(g.empty)
		w.groups = slices.DeleteFunc(w.groups, func(o *writeGroup) bool { return o == g })
	}
}

// drain waits until every write that began before the call has ended.
func (w *writes) drain(ctx context.Context) error {
	w.mu.Lock()
	g := w.last()
	g.closed = true
	w.groups = append(w.groups, &writeGroup{empty: make(chan struct{})})
	w.settle(g)
	wait := slices.Clone(w.groups[:len(w.groups)-1])
	w.mu.Unlock()
	for _, g := range wait {
		if !turn.Wait(ctx, g.empty) {
			return fmt.Errorf("client writes to mirror topics are not answered yet: %w", context.Cause(ctx))
		}
	}
	return nil
}

// DrainWrites waits until every write to a mirror topic that began before the call
// has ended. It fails only when ctx ends.
func (h *Handlers) DrainWrites(ctx context.Context) error { return h.writes.drain(ctx) }
