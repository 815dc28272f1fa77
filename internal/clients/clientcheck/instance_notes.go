package clientcheck

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

const (
	// These say how soon the other instances hear of an urgent change, of any other, and that nothing has changed.
	urgentPace = time.Second
	changePace = 10 * time.Second
	steadyPace = 5 * time.Minute
	// noteRate slows a large note down, in bytes a second.
	noteRate = 20 << 10
	// orphanedAfter is when the note of an instance that has ended passes to another. Ids may change with every start.
	orphanedAfter = time.Minute
)

// Run keeps this instance's note current, and follows requests for trials, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	if !s.o.Fronts {
		return nil
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.followTrials(ctx) })
	w := sharer{Service: s}
	for backoff.Sleep(ctx, urgentPace) {
		if err := w.share(ctx, time.Now()); err != nil && ctx.Err() == nil {
			s.o.Logger.Debug("the other instances don't know yet what this one's clients rely on", "err", err)
		}
	}
	return nil
}

type sharer struct {
	*Service
	tended, noted time.Time
	version       needs.Version
	proof         *needs.Proof
	size          int
}

func (w *sharer) share(ctx context.Context, now time.Time) error {
	if now.Sub(w.tended) >= waves.Renewal {
		w.tended = now
		connected := map[clientnote.Client]bool{}
		for _, c := range w.o.Census().Clients {
			connected[c] = true
		}
		w.o.Table.Tend(now, func(c clients.Client) bool { return connected[clientnote.Client{ID: c.ID, Host: c.Host}] })
	}
	version := w.o.Table.Version()
	proof := w.o.Prover.Proof()
	pace := steadyPace
	if version.Urgent != w.version.Urgent || proof != w.proof || !neednote.Has(w.o.View, w.o.ID) { // another has taken it while this one was cut off
		pace = 0
	} else if version != w.version {
		pace = changePace
	}
	if now.Sub(w.noted) < max(pace, time.Duration(w.size/noteRate)*time.Second) || !w.o.View.Fresh() {
		return nil
	}
	taken := w.inherit(now)
	note := neednote.Note(w.o.ID, needs.Merge(w.o.Table.Seen(now)).Storable(w.seen(now)), proof, now)
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	if err := w.o.Writer.PutNotes(ctx, note); err != nil {
		return err
	}
	w.noted = now
	w.version = version
	w.proof = proof
	w.size = len(note.Value)
	return w.o.Writer.PutNotes(ctx, taken...)
}

// inherit takes over what this instance's predecessor has seen, and what instances have seen that are gone. It returns tombstones
// for the notes that its own replaces. If two instances inherit the same, no harm is done.
func (w *sharer) inherit(now time.Time) (taken []*ledger.Note) {
	for _, t := range neednote.All(w.o.View, now) {
		switch {
		case t.ID == w.o.ID && w.noted.IsZero():
			w.o.Table.Inherit(t.Seen(now))
		case t.ID != w.o.ID && !t.Running && now.Sub(t.Ended) > orphanedAfter:
			w.o.Table.Inherit(t.Seen(now))
			taken = append(taken, t.Tombstone())
		}
	}
	return taken
}
