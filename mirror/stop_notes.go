package mirror

import (
	"context"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// noteQueue lets the partitions of one stop share the writes of their notes. A broker replicates one request of a
// connection at a time, so a write for each partition would hold up every other ledger write. The zero value is ready.
type noteQueue struct {
	mu   sync.Mutex
	last *noteBatch
}

type noteBatch struct {
	notes []*ledger.Note
	begun bool // it takes no more notes
	done  chan struct{}
	err   error
}

// put returns when write has stored n, together with the notes that arrived during the write before.
func (q *noteQueue) put(ctx context.Context, n *ledger.Note, write func(context.Context, ...*ledger.Note) error) error {
	q.mu.Lock()
	before := q.last
	if before != nil && !before.begun {
		before.notes = append(before.notes, n)
		q.mu.Unlock()
		return before.wait(ctx)
	}
	b := &noteBatch{notes: []*ledger.Note{n}, done: make(chan struct{})}
	q.last = b
	q.mu.Unlock()
	if before != nil {
		_ = before.wait(ctx) // its own callers get its error
	}
	q.mu.Lock()
	b.begun = true
	q.mu.Unlock()
	b.err = write(ctx, b.notes...)
	b.notes = nil
	close(b.done)
	return b.err
}

func (b *noteBatch) wait(ctx context.Context) error {
	select {
	case <-b.done:
		return b.err
	case <-ctx.Done():
		return ctx.Err()
	}
}
