// Package reporter is how a mirror lets the fronts know how far the zero_loss topics are copied. It writes its reports to the zero-loss
// journal, a topic on the destination that fronts read and write too. Fronts hold their clients' responses until the records are reported
// as copied, so this package avoids every unnecessary wait.
//
// reporter.go announces that this instance has begun to mirror a partition, and progress.go writes the progress reports. source_ends.go
// checks whether a copy has caught up with the source. txn_outcomes.go records how transactions have ended, and producer_headers.go records
// the headers of the producers' last batches.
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

// Options configures a [Reporter], which reports to the fronts how far the zero_loss topics are copied. It provides the writer of the topic
// that carries these reports, the clients for the source, and callbacks into the mirror. All fields are required.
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

// Reporter reports how far this instance has copied each partition that zero_loss protects. It writes the reports to the zero-loss journal,
// a topic that all fronts read. Fronts wait for these reports before they send held responses. Reporter implements [engine.Journal].
type Reporter struct {
	o         Options
	engine    *engine.Engine
	wake      jobs.WakeChan
	endedWake jobs.WakeChan
	writeWake jobs.WakeChan

	observedWake jobs.WakeChan

	mu    sync.Mutex // No other lock is taken while mu is held.
	moved partitionSet
	ended map[partkey.Key]bool
	// The partitions with progress to report, by the address of their leader on the destination. Each entry has its own goroutine.
	queues map[string]partitionSet
	// unwritten has the checked reports that wait for the journal's writer.
	unwritten map[*engine.Partition]zeroloss.Progress
	// checked has each partition's last checked report. The journal's state shows a report only some time later, and the partition must not
	// be checked again meanwhile. Each sweep clears the map, so a report that the journal lacks is repeated.
	checked    map[*engine.Partition]zeroloss.Progress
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
		writeWake:    make(jobs.WakeChan, 1),
		unwritten:    map[*engine.Partition]zeroloss.Progress{},
		checked:      map[*engine.Partition]zeroloss.Progress{},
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

// requestTimeout limits operations that are retried anyway. One of them is [Reporter.Claim], during which operators' commands for the
// partition have to wait. So the timeout is short.
const requestTimeout = 2 * time.Second

var errOvertaken = errors.New("another instance has claimed the partition in the journal")

// Claim implements [engine.Journal].
func (r *Reporter) Claim(ctx context.Context, k partkey.Key, history string) (token uint64, reportedSafe int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	token = 1 + rand.Uint64N(1<<53)
	takeover := &zeroloss.Takeover{Topic: k.Topic, Partition: k.Partition, Token: token, History: history}
	if err := r.o.Journal.Append(ctx, zeroloss.Entry{Takeover: takeover}); err != nil {
		// Return only the error's text. The mirror would treat a Kafka authorisation error as permanent, and a missing ACL for the
		// zero-loss journal must not make the partition FAILED.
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

// Run reports to the fronts how far e's partitions are copied, until ctx ends. e must have been created with r as its [engine.Journal].
func (r *Reporter) Run(ctx context.Context, e *engine.Engine) {
	r.engine = e
	ctx = priority.With(ctx, priority.Protected)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.followJournal(ctx) })
	wg.Go(func() { r.releaseEnded(ctx) })
	wg.Go(func() { r.sendHeaders(ctx) })
	wg.Go(func() { r.writeProgress(ctx) })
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
	// sweepPause is the least time between two checks of all partitions. Entries in the zero-loss journal trigger such checks, and the
	// pause lets one check serve a burst of entries. retryPause is the pause before failed or unfinished work is tried again.
	sweepPause = 10 * time.Millisecond
	retryPause = 100 * time.Millisecond
)

// followJournal reads what fronts request of the mirror through the zero-loss journal topic, and carries it out. For example, it checks
// whether a copy has caught up with the source. If zero_loss is not in use, nothing reads that topic, and followJournal only waits.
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
			// The list keeps only the partitions that zero_loss protects. A partition can join them only through a new entry in the
			// zero-loss journal, as when this instance begins to mirror it. So the list is reloaded only after such an entry.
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

// sweep schedules a progress report for each of the given partitions. It returns those whose copies must be shown anew to have caught up
// with the source, as after a lift (see [zeroloss.State.ComparisonDue]).
func (r *Reporter) sweep(protected []*engine.Partition) (wanted []*engine.Partition) {
	r.mu.Lock()
	clear(r.checked)
	r.mu.Unlock()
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

// discoverRequested makes the mirror search the source for new partitions, if a front is waiting for a partition that the ledger lacks. The
// front's clients would otherwise wait until the next regular search. Fronts name such partitions in the zero-loss journal.
// discoverRequested handles the entries after the given position, and returns the position to pass next time.
func (r *Reporter) discoverRequested(after int64) (at int64) {
	found := false
	r.o.Journal.Read(func(s *zeroloss.State) {
		at = s.At
		if s.ControlEntryAt <= after {
			return
		}
		for k, p := range s.Each {
			// A front has asked about this partition since the last call, and no instance mirrors it yet (Token is 0).
			awaitsOwner := p.CompareRequestedAt > after && p.Token == 0
			found = found || (awaitsOwner && !r.o.Known(k))
		}
	})
	if found {
		r.o.Discover()
	}
	return at
}
