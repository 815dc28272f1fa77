// Package reporter writes to the zero-loss journal how far the protected partitions of one mirror's engine are copied. The journal is a
// topic on the destination that fronts read and write too. Fronts hold their clients' responses until the records are reported as copied,
// so this package avoids every unnecessary wait.
//
// reporter.go announces takeovers of partitions, and progress.go writes the progress reports. source_ends.go compares partitions with the
// source when the journal requires it. txn_outcomes.go records how transactions have ended, and producer_headers.go records the headers of
// the producers' last batches.
package reporter

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
)

// Options configures a [Reporter], which reports how far the zero_loss topics are copied. It provides the journal to write to, the clients
// for the source, and callbacks into the mirror. All fields are required.
type Options struct {
	Journal *journal.Journal
	// Protects reports whether fronts may hold a topic's responses. It must not block.
	Protects     func(topic string) bool
	Transactions Transactions
	Source       *conns.Clients
	// Known reports whether the ledger has a partition. Discover makes the mirror search the source for new partitions. Neither function
	// may block.
	Known    func(partkey.Key) bool
	Discover func()
	Logger   *slog.Logger
}

// Reporter writes to the zero-loss journal, a topic that all fronts read, how far each protected partition that this instance mirrors is
// copied. Fronts wait for these reports before they release held responses. Reporter implements [engine.Journal].
type Reporter struct {
	o         Options
	engine    *engine.Engine
	wake      jobs.WakeChan
	endedWake jobs.WakeChan

	observedWake jobs.WakeChan

	mu    sync.Mutex // No other lock is taken while mu is held.
	moved partitionSet
	ended map[partkey.Key]bool
	// The partitions with progress to report, by the address of their leader on the destination. Each entry has its own goroutine.
	queues     map[string]partitionSet
	sourceEnds map[partkey.Key]sourceEnd

	observed            partitionSet
	headersFailingSince time.Time // since when the writes of batch headers have been failing, or zero
}

// partitionSet is a set of mirrored partitions. The Reporter uses such sets to collect the partitions for which it has something to write.
type partitionSet = map[*engine.Partition]struct{}

var _ engine.Journal = (*Reporter)(nil)

// New returns a Reporter. It reports no progress until Run is called.
func New(o Options) *Reporter {
	return &Reporter{
		o:            o,
		wake:         make(jobs.WakeChan, 1),
		endedWake:    make(jobs.WakeChan, 1),
		moved:        partitionSet{},
		ended:        map[partkey.Key]bool{},
		queues:       map[string]partitionSet{},
		sourceEnds:   map[partkey.Key]sourceEnd{},
		observed:     partitionSet{},
		observedWake: make(jobs.WakeChan, 1),
	}
}

// Protects implements [engine.Journal].
func (r *Reporter) Protects(topic string) bool { return r.o.Protects(topic) }

// Excepts implements [engine.Journal].
func (r *Reporter) Excepts(k partkey.Key) (excepted bool) {
	r.o.Journal.Read(func(s *zeroloss.State) {
		excepted = s.Covers(k.Topic) && !zeroloss.FrontState{Journal: s, Lift: s.ReportedLifts}.Holds(k)
	})
	return excepted
}

// requestTimeout limits operations that are retried anyway. It is short, because operators' commands for a partition wait while the
// instance announces in the journal that it mirrors the partition.
const requestTimeout = 2 * time.Second

var errOvertaken = errors.New("another instance has claimed the partition in the journal")

// Claim implements [engine.Journal].
func (r *Reporter) Claim(ctx context.Context, k partkey.Key, history string) (token uint64, reportedSafe int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	token = 1 + rand.Uint64N(1<<53)
	takeover := &zeroloss.Takeover{Topic: k.Topic, Partition: k.Partition, Token: token, History: history}
	if err := r.o.Journal.Append(ctx, zeroloss.Entry{Takeover: takeover}); err != nil {
		// The error's type is dropped, because a missing ACL for the journal must not put the partition into the state FAILED.
		return 0, 0, errors.New(err.Error())
	}
	p, _ := r.part(k)
	if p.Token != token {
		return 0, 0, errOvertaken
	}
	return token, p.MaxSafe, nil
}

func (r *Reporter) part(k partkey.Key) (p zeroloss.CopyState, loaded bool) {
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

// Run reports the progress of e's partitions until ctx ends. e must have been created with r as its journal.
func (r *Reporter) Run(ctx context.Context, e *engine.Engine) {
	r.engine = e
	ctx = priority.With(ctx, priority.Protected)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.followJournal(ctx) })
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
	// sweepEvery is how often all protected partitions are checked. The check finds changes that come without a notification, such as a new
	// checkpoint in the ledger or a progress report whose write has failed.
	sweepEvery = time.Second
	// sweepPause is the least time between two checks of all partitions, so that one check serves many journal entries. retryPause is the
	// pause before unfinished work for the journal is tried again.
	sweepPause = 10 * time.Millisecond
	retryPause = 100 * time.Millisecond
)

// followJournal does the work that the journal's entries require of the mirror, such as comparing copies with the source. While the journal
// is not being read, followJournal only waits.
func (r *Reporter) followJournal(ctx context.Context) {
	var handled int64
	var parts []*engine.Partition
	for swept := (<-chan struct{})(nil); ctx.Err() == nil; {
		controlChanged := r.o.Journal.ControlChanged()
		if r.o.Journal.Position() == 0 && len(parts) == 0 {
			ctxsync.Wait(ctx, controlChanged)
			continue
		}
		handled = r.discoverRequested(handled)
		protecting := false
		r.o.Journal.Read(func(s *zeroloss.State) { protecting = !s.Settings.None() })
		r.engine.Workers().SetAnyProtected(protecting)
		if controlChanged != swept {
			// The list of partitions is reloaded only after a journal entry. A partition becomes protected only through such an entry, for
			// example when this instance announces that it mirrors the partition.
			parts = r.engine.All()
			swept = controlChanged
		}
		parts = slices.DeleteFunc(parts, func(p *engine.Partition) bool { return !p.FollowJournal() })
		pause := sweepEvery
		if r.readSourceEnds(ctx, r.sweep(parts)) {
			pause = retryPause
		}
		backoff.SleepOrWake(ctx, pause, controlChanged)
		backoff.Sleep(ctx, sweepPause)
	}
}

// sweep schedules a progress report for each of the protected partitions. It returns the partitions that must be compared with the source.
func (r *Reporter) sweep(protected []*engine.Partition) (wanted []*engine.Partition) {
	for _, p := range protected {
		r.Moved(p)
		r.o.Journal.Read(func(s *zeroloss.State) {
			if s.ComparisonDue(p.Key()) {
				wanted = append(wanted, p)
			}
		})
	}
	return wanted
}

// discoverRequested makes the mirror search for new partitions, if a front is waiting for a partition that the ledger lacks. The front's
// clients would otherwise wait until the next regular search. The parameter after is the journal position up to which the fronts' requests
// are already handled. The result is the new such position.
func (r *Reporter) discoverRequested(after int64) (at int64) {
	found := false
	r.o.Journal.Read(func(s *zeroloss.State) {
		at = s.At
		if s.ControlEntryAt <= after {
			return
		}
		for k, p := range s.Each {
			// A front has newly requested a comparison for the partition, and no instance has taken the partition over in the journal,
			// which would set Token.
			awaitsOwner := p.CompareRequestedAt > after && p.Token == 0
			found = found || (awaitsOwner && !r.o.Known(k))
		}
	})
	if found {
		r.o.Discover()
	}
	return at
}
