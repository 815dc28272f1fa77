// Package reporter tells the journal how far the protected partitions of one engine would survive the loss of their source. The journal is
// a topic on the destination that fronts read and write too. Fronts hold their clients' responses until the records are safe, so nothing
// here waits for more than it must.
//
// reporter.go has the claims, marks.go writes the marks, and source_ends.go compares partitions with the source when the journal asks.
// txn_outcomes.go tells it how transactions have ended, and producer_headers.go who has written the last batches.
package reporter

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
)

// Options configures a [Reporter]. All fields are required.
type Options struct {
	Journal *journal.Journal
	// Protects reports whether fronts may hold a topic. It must not block.
	Protects     func(topic string) bool
	Transactions Transactions
	Source       *conns.Clients
	// Known reports whether the ledger has a partition, and Look has the mirror look for new ones. Neither may block.
	Known  func(partkey.Key) bool
	Look   func()
	Logger *slog.Logger
}

// Reporter is an [engine.Journal].
type Reporter struct {
	o         Options
	engine    *engine.Engine
	wake      jobs.WakeChan
	endedWake jobs.WakeChan

	observedWake jobs.WakeChan

	mu     sync.Mutex // no other lock is taken under it
	moved  set
	ended  map[partkey.Key]bool
	lanes  map[string]set // by the address of a broker of the destination; it has a goroutine while it is here
	probes map[partkey.Key]probe

	observed    set
	headersFail time.Time // since when their writes do
}

type set = map[*engine.Partition]struct{}

var _ engine.Journal = (*Reporter)(nil)

// New returns a reporter, which writes no mark until Run.
func New(o Options) *Reporter {
	return &Reporter{
		o: o, wake: make(jobs.WakeChan, 1), endedWake: make(jobs.WakeChan, 1), moved: set{}, ended: map[partkey.Key]bool{}, lanes: map[string]set{},
		probes: map[partkey.Key]probe{}, observed: set{}, observedWake: make(jobs.WakeChan, 1),
	}
}

// Protects implements [engine.Journal].
func (r *Reporter) Protects(topic string) bool { return r.o.Protects(topic) }

// Excepts implements [engine.Journal].
func (r *Reporter) Excepts(k partkey.Key) (excepted bool) {
	r.o.Journal.Read(func(s *zeroloss.State) {
		excepted = s.Covers(k.Topic) && !zeroloss.Front{Journal: s, Lift: s.Heard}.Holds(k)
	})
	return excepted
}

// requestLimit bounds what is tried again anyway. A partition obeys no command while it claims.
const requestLimit = 2 * time.Second

var errOvertaken = errors.New("another instance has claimed the partition in the journal")

// Claim implements [engine.Journal].
func (r *Reporter) Claim(ctx context.Context, k partkey.Key, history string) (token uint64, promised int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	token = 1 + rand.Uint64N(1<<53)
	claim := &zeroloss.Claim{Topic: k.Topic, Partition: k.Partition, Token: token, History: history}
	if err := r.o.Journal.Append(ctx, zeroloss.Entry{Claim: claim}); err != nil {
		return 0, 0, errors.New(err.Error()) // a missing right on the journal must not fail the partition
	}
	p, _ := r.part(k)
	if p.Token != token {
		return 0, 0, errOvertaken
	}
	return token, p.MostSafe, nil
}

func (r *Reporter) part(k partkey.Key) (p zeroloss.Part, loaded bool) {
	loaded = r.o.Journal.Read(func(s *zeroloss.State) { p = s.Part(k) })
	return p, loaded
}

// Voided implements [engine.Journal].
func (r *Reporter) Voided(k partkey.Key, token uint64) bool {
	p, loaded := r.part(k)
	return loaded && p.Token != token
}

// Moved implements [engine.Journal].
func (r *Reporter) Moved(p *engine.Partition) {
	r.mu.Lock()
	r.moved[p] = struct{}{}
	r.mu.Unlock()
	r.wake.Wake()
}

// Run reports on the partitions of the engine that has r as its journal, until ctx ends.
func (r *Reporter) Run(ctx context.Context, e *engine.Engine) {
	r.engine = e
	ctx = priority.With(ctx, priority.Protected)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.follow(ctx) })
	wg.Go(func() { r.releaseEnded(ctx) })
	wg.Go(func() { r.sendHeaders(ctx) })
	for {
		select {
		case <-r.wake:
			r.dispatch(ctx, &wg)
		case <-ctx.Done():
			return
		}
	}
}

const (
	// sweepEvery is for what no entry and no pipeline announces, such as a checkpoint or a mark that was not written.
	sweepEvery = time.Second
	// sweepPause lets one sweep serve many entries, and againAfter is the pause while the journal still wants something.
	sweepPause = 10 * time.Millisecond
	againAfter = 100 * time.Millisecond
)

// follow does what the journal's entries ask of the owners. While the journal is not read, it only waits.
func (r *Reporter) follow(ctx context.Context) {
	var looked int64
	var parts []*engine.Partition
	for swept := (<-chan struct{})(nil); ctx.Err() == nil; {
		stirred := r.o.Journal.Stirred()
		if r.o.Journal.Position() == 0 && len(parts) == 0 {
			turn.Wait(ctx, stirred)
			continue
		}
		looked = r.lookForNew(looked)
		protecting := false
		r.o.Journal.Read(func(s *zeroloss.State) { protecting = !s.Terms.None() })
		r.engine.Workers().SetAnyProtected(protecting)
		if stirred != swept { // no other partition becomes protected without an entry, such as its own claim
			parts = r.engine.All()
			swept = stirred
		}
		parts = slices.DeleteFunc(parts, func(p *engine.Partition) bool { return !p.FollowJournal() })
		pause := sweepEvery
		if r.probe(ctx, r.sweep(parts)) {
			pause = againAfter
		}
		backoff.SleepOrWake(ctx, pause, stirred)
		backoff.Sleep(ctx, sweepPause)
	}
}

// sweep returns the partitions that must be compared with the source.
func (r *Reporter) sweep(protected []*engine.Partition) (wanted []*engine.Partition) {
	for _, p := range protected {
		r.Moved(p)
		r.o.Journal.Read(func(s *zeroloss.State) {
			if s.Wanted(p.Key()) {
				wanted = append(wanted, p)
			}
		})
	}
	return wanted
}

// lookForNew has the mirror look for new partitions if a front waits for one that the ledger lacks. Its clients would otherwise wait until
// the next regular sync. It considers what fronts have asked for after the journal's position after, and returns the position up to which
// that is done.
func (r *Reporter) lookForNew(after int64) (at int64) {
	found := false
	r.o.Journal.Read(func(s *zeroloss.State) {
		at = s.At
		if s.Stirred <= after {
			return
		}
		for k, p := range s.Each {
			// A front has newly asked for the partition, and no instance has told the journal that it mirrors it, which would set Token.
			awaitsOwner := p.Asked > after && p.Token == 0
			found = found || (awaitsOwner && !r.o.Known(k))
		}
	})
	if found {
		r.o.Look()
	}
	return at
}
