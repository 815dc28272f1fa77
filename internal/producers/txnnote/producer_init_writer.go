package txnnote

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	// writeLimit bounds one try, and writePause lies between two.
	writeLimit = 5 * time.Second
	writePause = 200 * time.Millisecond
	// tidyEvery spaces a look at all notes, unless a tenth of mostTaken has been written.
	tidyEvery = time.Minute
)

// Scribe stores takings in the background, and outlasts a ledger that is away. It is safe for concurrent use.
type Scribe struct {
	Book Book
	Go   func(func(context.Context)) bool // runs a function on a goroutine that has an owner
	Log  *slog.Logger

	mu      sync.Mutex
	waiting []waiting
	writing bool

	// These belong to the goroutine that is writing.
	tidied time.Time
	untidy int
}

type waiting struct {
	note   *ledger.Note
	stored chan struct{}
}

// Note returns at once. The channel is closed when the view shows the taking. It stays open if too many later ones are waiting.
func (s *Scribe) Note(t Taking) (stored <-chan struct{}) {
	w := waiting{t.note(s.Book.Mirror), make(chan struct{})}
	s.mu.Lock()
	s.waiting = append(s.waiting[max(len(s.waiting)-mostTaken, 0):], w)
	idle := !s.writing
	s.writing = true
	s.mu.Unlock()
	if idle {
		s.Go(s.write)
	}
	return w.stored
}

func (s *Scribe) write(ctx context.Context) {
	for {
		s.mu.Lock()
		due := s.waiting
		s.waiting = nil
		s.writing = len(due) > 0
		s.mu.Unlock()
		if len(due) == 0 {
			return
		}
		notes := make([]*ledger.Note, len(due))
		for i, w := range due {
			notes[i] = w.note
		}
		for !s.Book.tryNotes(ctx, s.Log, notes...) {
			if !backoff.Sleep(ctx, writePause) {
				return
			}
		}
		for _, w := range due {
			close(w.stored)
		}
		s.untidy += len(due)
		if s.untidy > mostTaken/10 || time.Since(s.tidied) > tidyEvery {
			s.tidy(ctx)
		}
	}
}

func (s *Scribe) tidy(ctx context.Context) {
	var gone []*ledger.Note
	for _, t := range needless(s.Book.Takings()) {
		gone = append(gone, t.note(s.Book.Mirror).Tombstone())
	}
	if s.Book.tryNotes(ctx, s.Log, gone...) {
		s.tidied = time.Now()
		s.untidy = 0
	}
}

// tryNotes writes nothing to a ledger that is not being read, because that may be one that was deleted.
func (b Book) tryNotes(ctx context.Context, log *slog.Logger, notes ...*ledger.Note) (stored bool) {
	if !b.View.Fresh() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	err := b.Writer.PutNotes(ctx, notes...)
	if err != nil {
		log.Debug("a note about transactional ids is not stored yet", "err", err)
	}
	return err == nil
}

// PutLatest stores a stay for [Book.Latest], unless the ledger has it. A stay describes the transactional ids as they were when a switch
// moved the clients, which a failover must know even if their cluster is lost. It tries for as long as current returns true.
func (b Book) PutLatest(ctx context.Context, log *slog.Logger, s Stay, current func() bool) {
	for ; ctx.Err() == nil && current(); backoff.Sleep(ctx, writePause) {
		if !b.View.Fresh() {
			continue
		}
		if had := b.Latest(nil); had != nil && !had.At.Before(s.At) {
			return // The ledger has this stay already, or that of a later switch, which must not be overwritten.
		}
		if b.tryNotes(ctx, log, latestNote.New(b.Mirror, latest{s})) {
			return
		}
	}
}
