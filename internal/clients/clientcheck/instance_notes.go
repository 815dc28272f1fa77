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
	// Each instance keeps a ledger note that lists what its clients rely on, such as logins and topics. It rewrites the note within
	// urgentInterval after an urgent change, such as a new login, and within changeInterval after any other change. Without changes, it
	// rewrites the note every idleInterval.
	urgentInterval = time.Second
	changeInterval = 10 * time.Second
	idleInterval   = 5 * time.Minute
	// noteRate limits the rate at which the ledger note is written, in bytes per second. A large note is therefore written less often.
	noteRate = 20 << 10
	// orphanedAfter is how long the ledger note of a terminated instance is left alone. After this time, another instance takes the note
	// over. The terminated instance may never return under the same id, because ids may change with every start.
	orphanedAfter = time.Minute
)

// Run keeps the ledger note about this instance's clients up to date, and carries out requests to test logins. It runs until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	if !s.o.HasFronts {
		return nil
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.followTrials(ctx) })
	w := publisher{Service: s}
	for backoff.Sleep(ctx, urgentInterval) {
		if err := w.publish(ctx, time.Now()); err != nil && ctx.Err() == nil {
			s.o.Logger.Debug("the other instances don't know yet what this one's clients rely on", "err", err)
		}
	}
	return nil
}

// publisher is the state of the loop that writes to the ledger what this instance's clients rely on, for the other instances to read. It
// remembers what it wrote last and when, to limit the rate of writes.
type publisher struct {
	*Service
	prunedAt, publishedAt time.Time
	version               needs.Version
	report                *needs.LoginReport
	size                  int
}

func (w *publisher) publish(ctx context.Context, now time.Time) error {
	if now.Sub(w.prunedAt) >= waves.Renewal {
		w.prunedAt = now
		connected := map[clientnote.Client]bool{}
		for _, c := range w.o.Census().Clients {
			connected[c] = true
		}
		w.o.Table.Tend(now, func(c clients.Client) bool { return connected[clientnote.Client{ID: c.ID, Host: c.Host}] })
	}
	version := w.o.Table.Version()
	report := w.o.LoginChecker.Report()
	pace := idleInterval
	if version.Urgent != w.version.Urgent || report != w.report || !neednote.Has(w.o.View, w.o.ID) {
		// This instance's ledger note can be missing after a disconnection. Another instance may have assumed that this instance was gone,
		// copied the note's content and deleted the note.
		pace = 0
	} else if version != w.version {
		pace = changeInterval
	}
	if now.Sub(w.publishedAt) < max(pace, time.Duration(w.size/noteRate)*time.Second) || !w.o.View.Fresh() {
		return nil
	}
	taken := w.inherit(now)
	note := neednote.Note(w.o.ID, needs.Merge(w.o.Table.Seen(now)).Storable(w.observations(now)), report, now)
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	if err := w.o.Writer.PutNotes(ctx, note); err != nil {
		return err
	}
	w.publishedAt = now
	w.version = version
	w.report = report
	w.size = len(note.Value)
	return w.o.Writer.PutNotes(ctx, taken...)
}

// inherit takes over what terminated processes had observed of their clients. It reads the ledger notes of this instance's previous
// process, and of instances that are gone. It returns tombstones for the notes of the instances that are gone. It is harmless if two
// instances inherit the same note.
func (w *publisher) inherit(now time.Time) (taken []*ledger.Note) {
	for _, t := range neednote.All(w.o.View, now) {
		switch {
		case t.ID == w.o.ID && w.publishedAt.IsZero():
			w.o.Table.Inherit(t.Seen(now))
		case t.ID != w.o.ID && !t.Running && now.Sub(t.Ended) > orphanedAfter:
			w.o.Table.Inherit(t.Seen(now))
			taken = append(taken, t.Tombstone())
		}
	}
	return taken
}
