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
	// writeTimeout limits one try at writing to the ledger. retryPause is the pause between two tries.
	writeTimeout = 5 * time.Second
	retryPause   = 200 * time.Millisecond
	// pruneInterval is the least time between two searches for obsolete notes. A search happens sooner if more than maxInitIDs/10 notes
	// have been written since the last search.
	pruneInterval = time.Minute
)

// InitWriter writes the ledger notes about producers' InitProducerId requests ([ProducerInit]) in the background, and deletes obsolete
// notes. It retries while the ledger is unavailable. It is safe for concurrent use.
type InitWriter struct {
	Store Store
	Go    func(func(context.Context)) bool // runs a function on a goroutine whose lifetime the caller manages
	Log   *slog.Logger

	mu      sync.Mutex
	waiting []queuedNote
	writing bool

	// Only the goroutine that is writing uses these fields.
	prunedAt          time.Time
	writtenSincePrune int
}

// queuedNote is a ledger note that waits in an [InitWriter]'s queue, with the channel that is closed once the note is stored.
type queuedNote struct {
	note   *ledger.Note
	stored chan struct{}
}

// Enqueue queues t for writing, and returns at once. The channel is closed when the instance's copy of the ledger contains t. If the queue
// overflows, the oldest notes are dropped, and their channels are never closed.
func (s *InitWriter) Enqueue(t ProducerInit) (stored <-chan struct{}) {
	w := queuedNote{t.note(s.Store.Mirror), make(chan struct{})}
	s.mu.Lock()
	s.waiting = append(s.waiting[max(len(s.waiting)-maxInitIDs, 0):], w)
	idle := !s.writing
	s.writing = true
	s.mu.Unlock()
	if idle {
		s.Go(s.write)
	}
	return w.stored
}

func (s *InitWriter) write(ctx context.Context) {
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
		for !s.Store.tryPutNotes(ctx, s.Log, notes...) {
			if !backoff.Sleep(ctx, retryPause) {
				return
			}
		}
		for _, w := range due {
			close(w.stored)
		}
		s.writtenSincePrune += len(due)
		if s.writtenSincePrune > maxInitIDs/10 || time.Since(s.prunedAt) > pruneInterval {
			s.prune(ctx)
		}
	}
}

func (s *InitWriter) prune(ctx context.Context) {
	var gone []*ledger.Note
	for _, t := range obsoleteInits(s.Store.ProducerInits()) {
		gone = append(gone, t.note(s.Store.Mirror).Tombstone())
	}
	if s.Store.tryPutNotes(ctx, s.Log, gone...) {
		s.prunedAt = time.Now()
		s.writtenSincePrune = 0
	}
}

// tryPutNotes tries once to store notes, and reports whether it succeeded. It writes nothing while the instance's copy of the ledger is
// outdated, because the ledger may have been deleted.
func (b Store) tryPutNotes(ctx context.Context, log *slog.Logger, notes ...*ledger.Note) (stored bool) {
	if !b.View.Fresh() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	err := b.Writer.PutNotes(ctx, notes...)
	if err != nil {
		log.Debug("a note about transactional ids is not stored yet", "err", err)
	}
	return err == nil
}

// PutLatestSnapshot stores in this cluster's ledger the state of the transactional ids at the latest switch, unless the ledger already has
// it. So if the other cluster is lost, a failover can still get that state from [Store.LatestSnapshot]. PutLatestSnapshot retries for as
// long as the function current returns true.
func (b Store) PutLatestSnapshot(ctx context.Context, log *slog.Logger, s Snapshot, current func() bool) {
	for ; ctx.Err() == nil && current(); backoff.Sleep(ctx, retryPause) {
		if !b.View.Fresh() {
			continue
		}
		if had := b.LatestSnapshot(nil); had != nil && !had.At.Before(s.At) {
			return // The ledger already has this snapshot, or the snapshot of a later switch, which must not be overwritten.
		}
		if b.tryPutNotes(ctx, log, latestSnapshotNote.New(b.Mirror, latestSnapshot{s})) {
			return
		}
	}
}
