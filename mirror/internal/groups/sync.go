package groups

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// Options connect a Sync to its mirror. All but Changed, Due, Fenced, FencedReach, Gone, Left, Seats, Versions, SourceNotes,
// MirroredBack and FailedBack are required. The Sync holds no lock while it calls Look, Changed, Reach, Mine, PassStart, SourceID and Warn.
type Options struct {
	Mirror   string
	Match    func(group string) bool
	Include  []string      // the expressions behind Match
	Interval time.Duration // between two sweeps over all groups
	Common   *Common
	Logger   *slog.Logger
	Metrics  *Metrics

	// Look returns the partitions that this instance owns.
	Look func() map[partkey.Key]Scope
	// Changed returns those of them that may have changed since the last call. It returns nil if Look has to be called,
	// as when one has gone.
	Changed func() map[partkey.Key]Scope
	// Reach returns how far each partition of the mirror is, whoever owns it.
	Reach func() map[partkey.Key]Reach
	// FencedReach is Reach without the topics that a switch has found quiet.
	FencedReach func() map[partkey.Key]Reach
	// Mine reports whether a partition is still owned, and stopped or mirrored as expected.
	Mine func(k partkey.Key, stopped bool) bool
	// Tenure returns a number that changes whenever this instance takes a partition over. It is called under the Sync's lock.
	Tenure func(partkey.Key) int64
	// Due reports whether a switch has been decided without a partition's stop. Nothing is committed for it then.
	Due    func(partkey.Key) bool
	Places Places
	// PassStart lets a partition's log start move up to an offset.
	PassStart func(k partkey.Key, start int64)
	// SourceID returns the mirrored cluster's id, or "" while it is unknown.
	SourceID func() string
	Notes    ledger.Notes
	Seats    seatnote.Book
	PutNotes func(context.Context, ...*ledger.Note) error
	// SourceNotes returns the notes in the source's own ledger, or nil if it is no Lockstep.
	SourceNotes func(context.Context) (ledger.Notes, error)
	// MirroredBack asks the source which partitions it mirrors from here.
	MirroredBack func(context.Context) (func(partkey.Key) bool, error)
	// FailedBack is MirroredBack without the partitions that a planned switch has handed over whole.
	FailedBack func(context.Context) (func(partkey.Key) bool, error)
	// Warn replaces the warnings that status shows.
	Warn func([]Warning)
	// Fenced reports whether a switch keeps clients from committing on a live source.
	Fenced func() bool
	// Left returns the sorted groups that have left the source with another mirror, or are behind its fence.
	Left func() []string
	// Gone reports whether an operator has declared the source lost, and it has not answered the failover either.
	Gone func() bool
	// Versions returns the version of the ledger, and a number that changes with the end of any partition here.
	Versions func() (_ Entries, moves uint64)
}

// Scope is a partition's bounds, or the reason why it is not synced now. A
// STOPPED partition has both.
type Scope struct {
	Bounds Bounds
	Why    Reason
}

// Sync syncs the groups of one mirror.
type Sync struct {
	o        Options
	outcomes Outcomes // may be nil
	log      *slog.Logger
	met      *mirrorMetrics
	src, dst *cluster // only the goroutine that runs the cycles uses them
	now      func() time.Time
	wake     chan struct{}
	publish  chan struct{} // wakes publishReach, which then looks for a fence
	feed     feed
	departed atomic.Pointer[[]string] // what Options.Left said before this cycle
	writing  turn.Turn                // is held while offsets are committed or deleted
	active   active.Set[*Part]        // idle.go
	busy     atomic.Bool              // the source has groups that match, so other instances need our reach

	// These belong to the goroutine that runs the cycles.
	cycles  int32 // counts from 1
	vouched int32 // plan.done at the last call of vouch
	plan    schedule
	gate    offsetGate
	ready   bool // a partition was mirrored at the last look
	contact contact
	here    listing         // the destination's groups
	open    map[string]bool // groups that may have something to commit
	ahead   map[string]bool // groups that may stand ahead of the source
	late    []lateRound

	auditDue      time.Time // see calm
	rechecked     time.Time // see recheck
	copiesDue     time.Time // see saveCopies
	recallDue     time.Time // zero unless a mirrored partition waits for its recall
	inheritFailed int       // see inheritTries

	// That goroutine changes these under mu, and others read them under mu.
	mu      sync.Mutex
	topics  map[string][]*Part // by partition number, with nil for gaps
	ids     int32
	dropped bool // some entries belong to partitions that are gone
	groups  map[string]*group
	health  health

	// Others change these too, under mu.
	hints    map[string]hint
	waiting  []*lastSync
	expected expected
	doubts   []seatnote.Attempt // see tellDoubts
	cancel   context.CancelFunc // of the running cycle
}

// New returns a Sync that has not connected yet. It must precede the Run of its Common.
func New(o Options) *Sync {
	s := &Sync{
		o:       o,
		log:     o.Logger,
		met:     o.Metrics.of(o.Mirror),
		now:     time.Now,
		wake:    make(chan struct{}, 1),
		publish: make(chan struct{}, 1),
		topics:  map[string][]*Part{},
		groups:  map[string]*group{},
		open:    map[string]bool{},
		ahead:   map[string]bool{},
		hints:   map[string]hint{},
	}
	s.o.Match = func(group string) bool { return o.Match(group) && !s.hasLeft(group) }
	s.src = o.Common.src
	s.dst = o.Common.dst
	o.Common.syncs = append(o.Common.syncs, s)
	o.Metrics.add(o.Mirror, s)
	return s
}

const (
	// pace is the time between two cycles. It bounds how often a group that commits
	// after every record is committed here.
	pace = 250 * time.Millisecond
	// retryPause is the time between two tries of anything that failed.
	retryPause = time.Second
	// askLimit bounds a small request, and readLimit the reading of many groups.
	askLimit  = 5 * time.Second
	readLimit = 10 * time.Second
)

// Run syncs until ctx ends.
func (s *Sync) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.publishReach(ctx) })
	var chores, yield time.Time
	wasFenced := false
	for ctx.Err() == nil {
		began := time.Now()
		s.letLeave()
		cctx, cancel := context.WithCancel(ctx)
		s.mu.Lock()
		s.cancel = cancel
		stopping := len(s.waiting) > 0
		s.mu.Unlock()
		// A switch's last sync, and then the stops that clients wait for, must not queue behind a look at very many partitions.
		fenced := s.fenced()
		if fenced && (stopping || !wasFenced) {
			pause := min(fencedYield*time.Duration(len(s.gate.standings)), askLimit)
			if !stopping { // the last sync would cancel a cycle's request, which closes the connection that it needs itself
				pause = max(pause, pace)
			}
			yield = began.Add(pause)
		}
		wasFenced = fenced
		if stopping {
			cancel()
			s.finish(ctx)
			continue
		}
		if began.Before(yield) {
			backoff.Sleep(cctx, yield.Sub(began))
			cancel()
			continue
		}
		before := s.contact.heard
		err := s.cycle(cctx, false)
		if now := time.Now(); now.After(chores) && cctx.Err() == nil {
			s.answerRequests(cctx)
			now = time.Now()
			s.repay(cctx)
			s.review()
			chores = now.Add(max(retryPause, min(5*time.Since(now), readLimit)))
		}
		s.vouch(before, errors.Join(err, cctx.Err()))
		s.calm()
		next := max(pace, perItem*time.Duration(len(s.gate.standings)))
		if err != nil && cctx.Err() == nil {
			s.met.failed.Inc()
			s.log.Warn("sync of group offsets failed", "err", err, "cause", errorCode(err))
			next = retryPause
		}
		cancel()
		select {
		case <-time.After(next - time.Since(began) - s.o.Common.outOfStep(began)):
		case <-s.wake:
		case <-ctx.Done():
		}
	}
	return nil
}

// pass says what one round of reading and committing covers.
type pass struct {
	scope func(*Part) bool // the partitions that may be written
	only  []string         // the groups, or empty for all
	Order                  // Force also releases held offsets
	// fenced marks the last sync of a switch.
	fenced bool
	quiet  map[string]bool // the topics that it covers although they run
	listed bool            // it has listed the destination's groups
}

func (x pass) covers(group string) bool { return len(x.only) == 0 || slices.Contains(x.only, group) }

// follows reports whether the source's commits count for a partition.
func (x pass) follows(p *Part) bool { return !p.bounds.Replaced && (!p.stopped || x.scope(p)) }

func mirrored(p *Part) bool { return p.reason == 0 }

// cycle reads the source's groups that are due, or all if whole is set. It commits the offsets that s.gate lets through, which holds
// each back until the records that its group may have written are mirrored.
func (s *Sync) cycle(ctx context.Context, whole bool) error {
	s.cycles++
	x := pass{scope: mirrored}
	defer s.saveCopies(ctx, nil)
	ready, cut := s.look()
	s.feed.wanted.Store(ready)
	if !ready {
		s.idle(ctx)
		return nil
	}

	srcErr := s.readDue(ctx, x, whole)
	s.holdStarts(x)
	s.passUnread()
	s.release(ctx, x, !s.contact.down, gateWait)

	todo, err := s.recheck(ctx)
	if err == nil && s.needsListing(cut, whole) {
		err = s.listHereSince(ctx, s.acceptedSince(cut || whole, s.here.life()))
	}
	if err != nil {
		return errors.Join(srcErr, err)
	}

	todo = append(todo, s.due()...)
	if cut {
		todo = append(todo, s.onlyHere()...)
	}
	slices.Sort(todo)
	s.apply(ctx, slices.Compact(todo), x)
	return srcErr
}

// needsListing reports whether a cycle must list the destination's groups before it commits. cut says that a log has just been cut.
func (s *Sync) needsListing(cut, whole bool) bool {
	switch {
	case cut:
		return true // Groups that only the destination has may stand above the cut, and would skip the new records there (H13).
	case len(s.open) == 0:
		return false // No group has anything to commit.
	}
	// The listing, s.here, tells which groups have members here, and those are left alone. A cycle for all groups takes a fresh one.
	return whole || s.here.stale(s.now())
}

// idle is the cycle of an instance that mirrors nothing now.
func (s *Sync) idle(ctx context.Context) {
	s.swept(s.now())
	s.observe()
	if !s.gate.running {
		s.gate.rounds = nil
	} else if len(s.topics) == 0 {
		s.checkRights(ctx)
	}
}

// look refreshes the partitions. It reports whether any is mirrored, and whether
// any was cut since the last look.
func (s *Sync) look() (ready, cut bool) {
	var looks map[partkey.Key]Scope
	if s.o.Changed != nil {
		looks = s.o.Changed()
	}
	whole := looks == nil
	if whole {
		looks = s.o.Look()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if whole {
		s.dropOthers(looks)
	}
	resumed := partSet{}
	for k, l := range looks {
		p := s.part(k)
		stopped := p.stopped
		if p.reason != l.Why {
			p.since = s.now().Unix()
		}
		p.Look(l.Bounds, l.Why, s.cycles)
		if stopped && !p.stopped {
			resumed[p] = true
		}
		if l.Why == 0 {
			cut = cut || p.cutNow()
			s.plan.again = s.plan.again || p.began > s.plan.cycle
			if !p.recalled && s.recallDue.IsZero() {
				s.recallDue = s.now()
			}
		}
	}
	s.outdate(resumed)
	if len(looks) > 0 || whole {
		s.ready = s.anyPart(mirrored)
	}
	s.prune(cut)
	return s.ready, cut
}

// prune removes the entries of the partitions that were dropped. After a cut it has all groups compared. mu is held.
func (s *Sync) prune(cut bool) {
	if !s.dropped && !cut {
		return
	}
	s.dropped = false
	for name, g := range s.groups {
		g.entries = slices.DeleteFunc(g.entries, func(e entry) bool { return e.part.gone })
		if len(g.entries) == 0 && g.reason == 0 {
			delete(s.groups, name)
		} else if cut {
			s.touch(g)
		}
	}
}

func (s *Sync) tenure(k partkey.Key) int64 {
	if s.o.Tenure == nil {
		return 0
	}
	return s.o.Tenure(k)
}

// drop forgets a partition. Its entries stay until the next prune. mu is held.
func (s *Sync) drop(p *Part) {
	p.gone = true
	s.topics[p.Topic][p.Partition] = nil
	s.dropped = true
	p.member.Remove()
}

// dropOthers forgets the partitions that a whole look lacks. mu is held.
func (s *Sync) dropOthers(looks map[partkey.Key]Scope) {
	for t, ps := range s.topics {
		for i, p := range ps {
			if _, ok := looks[partkey.Of(t, int32(i))]; p != nil && !ok {
				s.drop(p)
			}
		}
		if !slices.ContainsFunc(ps, func(p *Part) bool { return p != nil }) {
			delete(s.topics, t)
		}
	}
}

// outdate lets nothing count that the source said about partitions before their stop. Clients may have moved or deleted
// their groups since, and a source that is lost before it is read again must not bring the old offsets back. mu is held.
func (s *Sync) outdate(parts partSet) {
	if len(parts) == 0 {
		return
	}
	for _, g := range s.groups {
		g.each(parts.has, func(e *entry) {
			e.src = noOffset
			e.held = false
			e.owed = false
			e.outdated = true
		})
	}
	for _, r := range s.gate.rounds {
		for g, held := range r.offsets {
			r.offsets[g] = slices.DeleteFunc(held, func(h heldOffset) bool { return parts[h.part] })
		}
	}
}

// part returns a partition, which it adds if it is new. mu is held.
func (s *Sync) part(k partkey.Key) *Part {
	tenure := s.tenure(k)
	if p := s.find(k.Topic, k.Partition); p != nil && p.tenure == tenure {
		return p
	} else if p != nil {
		s.drop(p)
	}
	ps := s.topics[k.Topic]
	if n := int(k.Partition) + 1; n > len(ps) {
		ps = append(ps, make([]*Part, n-len(ps))...)
	}
	s.ids++
	ps[k.Partition] = &Part{Key: k, id: s.ids, tenure: tenure, began: s.cycles}
	ps[k.Partition].member = s.active.Add(ps[k.Partition])
	s.topics[k.Topic] = ps
	return ps[k.Partition]
}

func (s *Sync) find(topic string, p int32) *Part {
	if ps := s.topics[topic]; p >= 0 && int(p) < len(ps) {
		return ps[p]
	}
	return nil
}

func (s *Sync) parts(yield func(*Part) bool) {
	for _, ps := range s.topics {
		for _, p := range ps {
			if p != nil && !yield(p) {
				return
			}
		}
	}
}

func (s *Sync) anyPart(f func(*Part) bool) bool {
	for p := range s.parts {
		if f(p) {
			return true
		}
	}
	return false
}

// group returns a group, which it adds if it is new. mu is held.
func (s *Sync) group(name string) *group {
	g := s.groups[name]
	if g == nil {
		g = &group{name: name}
		s.groups[name] = g
	}
	return g
}

// touch has this cycle or the next look at all of a group's unsettled offsets.
func (s *Sync) touch(g *group) {
	g.touched = true
	s.open[g.name] = true
}

// due returns the groups to compare with the destination now, and closes those
// that wait for nothing.
func (s *Sync) due() (todo []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	for name := range s.open {
		g := s.groups[name]
		if g == nil {
			delete(s.open, name)
			continue
		}
		due, waits := g.due(now, s.here.groups[name].active)
		if due {
			todo = append(todo, name)
		} else if !waits {
			delete(s.open, name)
		}
	}
	return todo
}

// onlyHere returns the groups without members that only the destination has.
// After a cut their commits may stand above it, and are lowered so that they skip none of the new records there (H13).
func (s *Sync) onlyHere() (out []string) {
	for name, l := range s.here.groups {
		// A coordinator refuses commits for a group with members (active). s.groups has the groups that are synced from the source.
		emptyConsumerGroup := !l.share && !l.active
		if s.groups[name] == nil && emptyConsumerGroup && s.o.Match(name) {
			out = append(out, name)
		}
	}
	return out
}
