package ledger

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

const (
	forgetInterval = time.Second
	forgetTimeout  = 5 * time.Second
)

// Forgetter removes the instances that have ended from the ledgers, so that nothing waits for them and no operator has to forget them. An
// instance has ended if it has given its [Promise], and has then renewed its entry in no ledger for [timing.ForgetAfter] (W48). Every
// instance runs a Forgetter.
type Forgetter struct {
	self    string
	ledgers []*Writer
	log     *slog.Logger
	silent  map[string]sighting // by instance
}

// sighting is what the ledgers show of one instance. A rewritten entry is a new pointer.
type sighting struct {
	entries []*Instance // one for each ledger; nil where the instance has no entry
	terms   [][]*Note   // likewise
	// since is when this instance first saw these entries. They were written before that time, so the instances' clocks need not agree.
	since time.Time
}

func (s sighting) same(other sighting) bool {
	return slices.Equal(s.entries, other.entries) && slices.EqualFunc(s.terms, other.terms, slices.Equal)
}

// NewForgetter returns a Forgetter for the instance self. It needs a writer for each ledger of the installation.
func NewForgetter(self string, log *slog.Logger, ledgers ...*Writer) *Forgetter {
	return &Forgetter{self: self, ledgers: ledgers, log: log}
}

// Run forgets the instances that have ended, until ctx ends.
func (f *Forgetter) Run(ctx context.Context) error {
	for backoff.Sleep(ctx, forgetInterval) {
		f.observe()
		for _, id := range slices.Sorted(maps.Keys(f.silent)) {
			s := f.silent[id]
			if time.Since(s.since) < timing.ForgetAfter || !f.promised(s) {
				continue
			}
			if err := f.forget(ctx, id, s); err != nil && ctx.Err() == nil {
				f.log.Warn("an instance that has ended is not forgotten yet", "instance", id, "err", err)
			}
		}
	}
	return nil
}

// observe updates since when each other instance has been silent.
func (f *Forgetter) observe() {
	was := f.silent
	f.silent = map[string]sighting{}
	var ids []string
	for _, w := range f.ledgers {
		if !w.view.Fresh() {
			// An instance may be renewing its entry in this ledger. And if the ledger is down, the instances need time when it is back.
			return
		}
		for _, i := range w.view.Instances() {
			ids = append(ids, i.ID)
		}
		for _, n := range termNote.All(w.view) {
			ids = append(ids, instanceOfTerm(n))
		}
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		s := f.sight(id)
		if s.same(was[id]) {
			s.since = was[id].since
		}
		f.silent[id] = s
	}
	delete(f.silent, f.self)
}

func (f *Forgetter) sight(id string) (s sighting) {
	for _, w := range f.ledgers {
		s.entries = append(s.entries, w.view.Instance(id))
		s.terms = append(s.terms, w.view.termsOf(id))
	}
	s.since = time.Now()
	return s
}

// promised reports whether an instance's silence in these ledgers proves that it serves nobody.
func (f *Forgetter) promised(s sighting) bool {
	for _, i := range s.entries {
		if i == nil {
			continue
		}
		if !i.promises {
			return false
		}
		if _, paired := i.Site(); paired && len(f.ledgers) < 2 {
			return false // The instance may be renewing its entry in a ledger that this one doesn't read.
		}
	}
	return true
}

// forget removes an instance from all ledgers, unless it has come back.
//
// The instance may come back at any moment, so the order in the ledger's partition decides. If its renewal follows the removal of its term,
// it reads that removal first, and starts over. If its renewal precedes the removal, forget reads the renewal, and removes nothing else.
func (f *Forgetter) forget(ctx context.Context, id string, s sighting) error {
	ctx, cancel := context.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	for n, w := range f.ledgers {
		var tombstones []*Note
		for _, t := range s.terms[n] {
			tombstones = append(tombstones, t.Tombstone())
		}
		if err := w.PutNotes(ctx, tombstones...); err != nil {
			return err
		}
	}

	termsRemoved := time.Now()
	for n, w := range f.ledgers {
		read, err := w.view.Sync(ctx, termsRemoved)
		if err != nil {
			return err
		}
		if read.Instance(id) != s.entries[n] {
			return nil // The instance is back, or another instance is forgetting it.
		}
	}

	var failed error
	for _, w := range f.ledgers {
		// A term that the ledger has now would belong to the instance's next process, so it must stay.
		failed = errors.Join(failed, w.deleteEntries(ctx, id))
	}
	if failed == nil {
		f.log.Info("an instance is forgotten, because it has been silent for so long that it serves no client", "instance", id)
	}
	return failed
}
