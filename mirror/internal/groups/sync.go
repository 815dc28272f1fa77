package groups

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// Options holds the settings and callbacks through which a [Sync], which copies group offsets, uses its mirror and the ledger.
//
// Changed, OwnershipSeq, SwitchDecided, Fenced, FencedProgress, SourceLost, MovedGroups, Seats, Versions, SourceNotes, FrontLedgers,
// AwaitFrontNotes, MirroredBack and FailedBack are optional, and the other fields are required. The Sync holds no lock while it calls
// Partitions, Changed, Progress, Owns, AdvanceStart, SourceID and Warn.
type Options struct {
	Mirror   string
	Match    func(group string) bool
	Include  []string      // the regular expressions from which Match was built
	Interval time.Duration // the time between two reads of all groups
	Clients  *SharedClients
	Logger   *slog.Logger
	Metrics  *Metrics

	// Partitions returns the partitions that this instance mirrors.
	Partitions func() map[partkey.Key]PartitionView
	// Changed returns those of this instance's partitions that may have changed since the last call. It returns nil if Partitions has to be
	// called instead, for example when the instance has lost a partition.
	Changed func() map[partkey.Key]PartitionView
	// Progress returns how far each partition of the mirror is copied, including the partitions of other instances.
	Progress func() map[partkey.Key]CopyProgress
	// FencedProgress is like Progress, but omits the topics that a switch has found idle.
	FencedProgress func() map[partkey.Key]CopyProgress
	// Owns reports whether this instance is still responsible for a partition, and the partition is in the expected state. The expected
	// state is failed over if stopped is set, and mirrored otherwise. A mirrored partition must also be a copy of the source's topic
	// with the given id, because a topic can be deleted and created again while a cycle waits for a broker.
	Owns func(k partkey.Key, topicID ledger.ID, stopped bool) bool
	// OwnershipSeq returns a number that changes whenever this instance takes a partition over. It is called under the Sync's lock.
	OwnershipSeq func(partkey.Key) int64
	// SwitchDecided reports whether a switch has decided to move the clients while the partition has not failed over yet. In that state, no
	// offsets are committed for the partition.
	SwitchDecided func(partkey.Key) bool
	Translator    OffsetTranslator
	// AdvanceStart allows the log start offset of a partition's copy to advance up to start.
	AdvanceStart func(k partkey.Key, start int64)
	// SourceID returns the mirrored cluster's id, or "" while it is unknown.
	SourceID func() string
	Notes    ledger.Notes
	Seats    seatnote.Reader
	PutNotes func(context.Context, ...*ledger.Note) error
	// SourceNotes returns the notes in the source's own ledger, or nil if the source has no Lockstep ledger.
	SourceNotes func(context.Context) (ledger.Notes, error)
	// FrontLedgers returns the ledgers in which the fronts store their clients' deletions. AwaitFrontNotes waits until they have all
	// deletions so far.
	FrontLedgers    func() []*ledger.View
	AwaitFrontNotes func(context.Context)
	// MirroredBack queries the source for the partitions that the source mirrors from the destination.
	MirroredBack func(context.Context) (func(partkey.Key) bool, error)
	// FailedBack queries the source for the partitions that a failback may have truncated there. These are the partitions of MirroredBack,
	// except those that a planned switch has moved. A planned switch copies all records first, so it leaves nothing to truncate.
	FailedBack func(context.Context) (func(partkey.Key) bool, error)
	// Warn replaces the warnings that status shows. Each has only a Title and a Cause, and the Cause includes any advice.
	Warn func([]problem.Problem)
	// Fenced reports whether a switch currently keeps clients from committing on a source that is still running.
	Fenced func() bool
	// MovedGroups returns the sorted names of the groups that another mirror's switch has moved away from the source. It includes the
	// groups that such a switch is moving now, while it makes their requests wait.
	MovedGroups func() []string
	// SourceLost reports whether two things are true: an operator has declared the source lost, and the source has not responded during the
	// failover.
	SourceLost func() bool
	// Versions returns the version of the ledger, and a number that changes whenever the end of any of this instance's partitions moves.
	Versions func() (_ LedgerVersion, moves uint64)
}

// PartitionView is the mirror's current description of one partition, as input for the sync of group offsets. Bounds holds the start and
// end of the partition's copy. If the partition's groups can't be synced now, Why holds the reason instead. Only a STOPPED partition has
// both fields set.
type PartitionView struct {
	Bounds Bounds
	Why    Reason
}

// Sync is the loop that copies consumer groups' and share groups' offsets from one mirror's source to its destination, for the partitions
// that this instance mirrors. It also makes the last sync of those offsets before a failover.
type Sync struct {
	o           Options
	journal     TxnJournal // may be nil
	log         *slog.Logger
	met         *mirrorMetrics
	src, dst    *groupClient // used only by the goroutine that runs the sync cycles
	now         func() time.Time
	wake        chan struct{}
	publish     chan struct{} // wakes publishProgress, which then checks whether a switch is FENCED
	feed        offsetsFeed
	movedGroups atomic.Pointer[[]string] // the result of Options.MovedGroups before the current sync cycle
	writing     ctxsync.Lock             // a lock that is held while offsets are committed or deleted
	active      active.Set[*Partition]   // the partitions that have work to do; see idle.go
	// hasGroups is set if the source has any group whose offsets are to be copied. Only then does this instance publish how far it has
	// mirrored, which other instances need for copying offsets.
	hasGroups atomic.Bool

	// These fields belong to the goroutine that runs the sync cycles.
	cycles int32 // the number of the current sync cycle, counted from 1
	// the sync cycle in which the last complete read of all groups began, as of the previous call of updateSafeTime
	safeTimeSweep int32
	plan          readSchedule
	barrier       commitBarrier
	ready         bool // at least one partition was mirrored at the last call of updatePartitions
	contact       sourceContact
	dstGroups     groupListing    // the destination's groups
	toCompare     map[string]bool // groups that may have something to commit
	ahead         map[string]bool // groups whose offsets on the destination may be ahead of the source's
	pendingRounds []pendingRound

	auditDue  time.Time // when deactivateIdle next checks the inactive partitions
	rechecked time.Time // when recheck last picked groups to compare
	copiesDue time.Time // the earliest time for the next regular write of the notes about copied offsets
	// when to read from the ledger which group offsets Lockstep has copied; zero if all mirrored partitions have that information
	loadCopiesDue        time.Time
	sourceLedgerFailures int // consecutive failures to read the source's ledger; see sourceLedgerTries

	// Only the goroutine that runs the sync cycles changes these fields, under mu. Other goroutines read them under mu.
	mu      sync.Mutex
	topics  map[string][]*Partition // by partition number, with nil for gaps
	ids     int32
	dropped bool // some groups still have entries for partitions that were dropped
	groups  map[string]*groupState
	health  syncHealth

	// Any goroutine may change these fields, under mu.
	hints    map[string]commitHint
	waiting  []*lastSyncRequest
	expected expectedFailovers
	// unconfirmedAttempts holds the switch attempts in which Lockstep committed offsets with a seat's member id, and got no response. Such
	// a commit may still be applied, so saveUnconfirmedCommits stores the attempts in the ledger.
	unconfirmedAttempts []seatnote.Attempt
	cancel              context.CancelFunc // cancels the running sync cycle
}

// New returns a Sync that has not connected yet. New registers the Sync with o.Clients, so call New before o.Clients.Run.
func New(o Options) *Sync {
	s := &Sync{
		o:         o,
		log:       o.Logger,
		met:       o.Metrics.forMirror(o.Mirror),
		now:       time.Now,
		wake:      make(chan struct{}, 1),
		publish:   make(chan struct{}, 1),
		topics:    map[string][]*Partition{},
		groups:    map[string]*groupState{},
		toCompare: map[string]bool{},
		ahead:     map[string]bool{},
		hints:     map[string]commitHint{},
	}
	s.o.Match = func(group string) bool { return o.Match(group) && !s.hasMoved(group) }
	s.src = o.Clients.src
	s.dst = o.Clients.dst
	o.Clients.syncs = append(o.Clients.syncs, s)
	o.Metrics.add(o.Mirror, s)
	return s
}

const (
	// cycleInterval is the time between two sync cycles. It limits how often Lockstep commits on the destination for a group that commits
	// after every record.
	cycleInterval = 250 * time.Millisecond
	// retryPause is the time between two tries of anything that failed.
	retryPause = time.Second
	// requestTimeout limits a small request, and readTimeout limits the reading of many groups.
	requestTimeout = 5 * time.Second
	readTimeout    = 10 * time.Second
)

// Run syncs until ctx ends.
func (s *Sync) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.publishProgress(ctx) })
	var chores, yield time.Time
	wasFenced := false
	for ctx.Err() == nil {
		began := time.Now()
		s.forgetMovedGroups()
		cctx, cancel := context.WithCancel(ctx)
		s.mu.Lock()
		s.cancel = cancel
		failingOver := len(s.waiting) > 0
		s.mu.Unlock()
		// The regular sync cycles pause during a switch. Clients wait for the switch's last sync, and for the failovers that follow it.
		// Neither must queue behind a cycle that examines very many partitions.
		fenced := s.fenced()
		if fenced && (failingOver || !wasFenced) {
			pause := min(fencedCyclePause*time.Duration(len(s.barrier.lagStates)), requestTimeout)
			if !failingOver {
				// No cycle should start now. The switch's last sync would cancel the cycle's request. Cancelling a request closes its
				// connection, and the last sync needs that connection.
				pause = max(pause, cycleInterval)
			}
			yield = began.Add(pause)
		}
		wasFenced = fenced
		if failingOver {
			cancel()
			s.runLastSyncs(ctx)
			continue
		}
		if began.Before(yield) {
			backoff.Sleep(cctx, yield.Sub(began))
			cancel()
			continue
		}
		before := s.contact.readUntil
		err := s.cycle(cctx, false)
		if now := time.Now(); now.After(chores) && cctx.Err() == nil {
			s.handleSyncRequests(cctx)
			now = time.Now()
			s.writePending(cctx)
			s.updateHealth()
			chores = now.Add(max(retryPause, min(5*time.Since(now), readTimeout)))
		}
		s.updateSafeTime(before, errors.Join(err, cctx.Err()))
		s.deactivateIdle()
		next := max(cycleInterval, perItem*time.Duration(len(s.barrier.lagStates)))
		if err != nil && cctx.Err() == nil {
			s.met.failed.Inc()
			s.log.Warn("sync of group offsets failed", "err", err, "cause", errorCode(err))
			next = retryPause
		}
		cancel()
		select {
		case <-time.After(next - time.Since(began) - s.o.Clients.cycleSkew(began)):
		case <-s.wake:
		case <-ctx.Done():
		}
	}
	return nil
}

// syncPass holds the parameters of one run of reading group offsets from the source and committing them on the destination. It selects the
// partitions and groups, and says whether an operator or a switch has requested the run.
type syncPass struct {
	scope func(*Partition) bool // selects the partitions whose offsets may be written
	only  []string              // the groups, or empty for all
	// Overrides holds the operator's options. With the option Force, offsets are written without waiting for the mirror to catch up.
	Overrides
	// fenced marks the last sync of a switch.
	fenced bool
	// topics that a switch has found idle and fully copied; the pass covers them in addition to the partitions that are failing over
	idleTopics map[string]bool
	listed     bool // the pass has already listed the destination's groups
}

func (x syncPass) covers(group string) bool {
	return len(x.only) == 0 || slices.Contains(x.only, group)
}

// acceptsCommits reports whether this run of the sync takes new group offsets for a partition from the source. It doesn't if the source's
// topic was replaced, or if the partition has failed over and the run doesn't select it.
func (x syncPass) acceptsCommits(p *Partition) bool {
	return !p.bounds.Replaced && (!p.lastSyncDone || x.scope(p))
}

func isMirrored(p *Partition) bool { return p.reason == 0 }

// cycle runs one iteration of the sync loop. It reads the source's groups that are due, or all groups if whole is set. Then it commits
// offsets on the destination. An offset is committed only once the mirror has all records that the source had when the offset was read.
func (s *Sync) cycle(ctx context.Context, whole bool) error {
	s.cycles++
	x := syncPass{scope: isMirrored}
	defer s.saveCopies(ctx, nil)
	ready, truncated := s.updatePartitions()
	s.feed.wanted.Store(ready)
	if !ready {
		s.idleCycle(ctx)
		return nil
	}

	srcErr := s.readDue(ctx, x, whole)
	s.blockStarts(x)
	s.releaseUnreadStarts()
	s.release(ctx, x, !s.contact.down, barrierWait)

	todo, err := s.recheck(ctx)
	if err == nil && s.needsListing(truncated, whole) {
		err = s.listDestinationSince(ctx, s.acceptedSince(truncated || whole, s.dstGroups.maxAge()))
	}
	if err != nil {
		return errors.Join(srcErr, err)
	}

	todo = append(todo, s.groupsToCompare()...)
	if truncated {
		todo = append(todo, s.destinationOnlyGroups()...)
	}
	slices.Sort(todo)
	s.apply(ctx, slices.Compact(todo), x)
	return srcErr
}

// needsListing reports whether a sync cycle must list the destination's groups before it commits. truncated is set if a log has just been
// truncated.
func (s *Sync) needsListing(truncated, whole bool) bool {
	switch {
	case truncated:
		// Groups that exist only on the destination may have offsets above the truncation, and would skip the new records at those offsets
		// (H13).
		return true
	case len(s.toCompare) == 0:
		return false // No group has anything to commit.
	}
	// The list shows which groups have members on the destination, and those groups are left alone. A cycle that reads all groups always
	// takes a fresh list.
	return whole || s.dstGroups.stale(s.now())
}

// idleCycle replaces the sync cycle while this instance mirrors no partition.
func (s *Sync) idleCycle(ctx context.Context) {
	s.markSwept(s.now())
	s.observe()
	if !s.barrier.running {
		s.barrier.rounds = nil
	} else if len(s.topics) == 0 {
		s.checkRights(ctx)
	}
}

// updatePartitions refreshes the state of this instance's partitions from the mirror. It reports whether any partition is being mirrored,
// and whether any was truncated since the last call.
func (s *Sync) updatePartitions() (ready, truncated bool) {
	var views map[partkey.Key]PartitionView
	if s.o.Changed != nil {
		views = s.o.Changed()
	}
	whole := views == nil
	if whole {
		views = s.o.Partitions()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if whole {
		s.dropOthers(views)
	}
	resumed := partSet{}
	for k, view := range views {
		if old := s.find(k.Topic, k.Partition); old != nil && old.isReplacedBy(view.Bounds) {
			// The copy was deleted and made anew since the last call. The old topic's offsets must not be committed for the new topic.
			s.drop(old)
		}
		p := s.part(k)
		wasFailedOver := p.lastSyncDone
		if p.reason != view.Why {
			p.since = s.now().Unix()
		}
		p.Update(view.Bounds, view.Why, s.cycles)
		if wasFailedOver && !p.lastSyncDone {
			resumed[p] = true
		}
		if view.Why == 0 {
			truncated = truncated || p.justTruncated()
			s.plan.again = s.plan.again || p.beganCycle > s.plan.cycle
			if !p.copiesLoaded && s.loadCopiesDue.IsZero() {
				s.loadCopiesDue = s.now()
			}
		}
	}
	s.invalidateSource(resumed)
	if len(views) > 0 || whole {
		s.ready = s.anyPart(isMirrored)
	}
	s.prune(truncated)
	return s.ready, truncated
}

// prune removes the groups' entries for the partitions that this instance no longer mirrors. The caller sets truncated if a partition's
// copy has just been truncated. prune then also queues all groups for a comparison with the destination. The caller must hold mu.
func (s *Sync) prune(truncated bool) {
	if !s.dropped && !truncated {
		return
	}
	s.dropped = false
	for name, g := range s.groups {
		g.entries = slices.DeleteFunc(g.entries, func(e offsetEntry) bool { return e.part.dropped })
		if len(g.entries) == 0 && g.reason == 0 {
			delete(s.groups, name)
		} else if truncated {
			s.queueCompare(g)
		}
	}
}

func (s *Sync) ownershipSeq(k partkey.Key) int64 {
	if s.o.OwnershipSeq == nil {
		return 0
	}
	return s.o.OwnershipSeq(k)
}

// drop forgets a partition. The groups' entries for the partition stay until the next call of prune. The caller must hold mu.
func (s *Sync) drop(p *Partition) {
	p.dropped = true
	s.topics[p.Topic][p.Partition] = nil
	s.dropped = true
	p.activeSlot.Remove()
}

// dropOthers discards the state of each partition that this instance no longer mirrors. The given map must contain all partitions that the
// instance does mirror. The caller must hold mu.
func (s *Sync) dropOthers(views map[partkey.Key]PartitionView) {
	for t, ps := range s.topics {
		for i, p := range ps {
			if _, ok := views[partkey.Of(t, int32(i))]; p != nil && !ok {
				s.drop(p)
			}
		}
		if !slices.ContainsFunc(ps, func(p *Partition) bool { return p != nil }) {
			delete(s.topics, t)
		}
	}
}

// invalidateSource is called when failed-over partitions are mirrored again. It discards the group offsets that were read from the source
// before the failover, because clients may have changed or deleted them since. Otherwise, if the source were lost now, the next failover
// would write those old offsets to the destination. The caller must hold mu.
func (s *Sync) invalidateSource(parts partSet) {
	if len(parts) == 0 {
		return
	}
	for _, g := range s.groups {
		g.each(parts.has, func(e *offsetEntry) {
			e.src = noOffset
			e.blocked = false
			e.pending = false
			e.outdated = true
		})
	}
	for _, r := range s.barrier.rounds {
		for g, blocked := range r.offsets {
			r.offsets[g] = slices.DeleteFunc(blocked, func(h blockedOffset) bool { return parts[h.part] })
		}
	}
}

// part returns the state of a partition, and creates the state if the partition is new. The caller must hold mu.
func (s *Sync) part(k partkey.Key) *Partition {
	seq := s.ownershipSeq(k)
	if p := s.find(k.Topic, k.Partition); p != nil && p.ownershipSeq == seq {
		return p
	} else if p != nil {
		s.drop(p)
	}
	ps := s.topics[k.Topic]
	if n := int(k.Partition) + 1; n > len(ps) {
		ps = append(ps, make([]*Partition, n-len(ps))...)
	}
	s.ids++
	ps[k.Partition] = &Partition{Key: k, id: s.ids, ownershipSeq: seq, beganCycle: s.cycles}
	ps[k.Partition].activeSlot = s.active.Add(ps[k.Partition])
	s.topics[k.Topic] = ps
	return ps[k.Partition]
}

func (s *Sync) find(topic string, p int32) *Partition {
	if ps := s.topics[topic]; p >= 0 && int(p) < len(ps) {
		return ps[p]
	}
	return nil
}

func (s *Sync) parts(yield func(*Partition) bool) {
	for _, ps := range s.topics {
		for _, p := range ps {
			if p != nil && !yield(p) {
				return
			}
		}
	}
}

func (s *Sync) anyPart(f func(*Partition) bool) bool {
	for p := range s.parts {
		if f(p) {
			return true
		}
	}
	return false
}

// group returns the state of a group, and creates the state if the group is new. The caller must hold mu.
func (s *Sync) group(name string) *groupState {
	g := s.groups[name]
	if g == nil {
		g = &groupState{name: name}
		s.groups[name] = g
	}
	return g
}

// queueCompare makes the current or the next sync cycle compare a group's offsets with the destination's, except those that are known to
// match.
func (s *Sync) queueCompare(g *groupState) {
	g.forceCompare = true
	s.toCompare[g.name] = true
}

// groupsToCompare returns the groups in s.toCompare that must be compared with the destination now. A group that may need a comparison
// later stays in s.toCompare too. All other groups are removed from that set.
func (s *Sync) groupsToCompare() (todo []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	for name := range s.toCompare {
		g := s.groups[name]
		if g == nil {
			delete(s.toCompare, name)
			continue
		}
		due, waits := g.needsCompare(now, s.dstGroups.groups[name].active)
		if due {
			todo = append(todo, name)
		} else if !waits {
			delete(s.toCompare, name)
		}
	}
	return todo
}

// destinationOnlyGroups returns the consumer groups that exist only on the destination and have no members. After a truncation, their
// commits may lie above the log's end. Such commits are lowered, so that the groups skip none of the new records (H13).
func (s *Sync) destinationOnlyGroups() (out []string) {
	for name, l := range s.dstGroups.groups {
		// A coordinator refuses commits for a group with members (active). s.groups has the groups that are synced from the source.
		emptyConsumerGroup := !l.share && !l.active
		if s.groups[name] == nil && emptyConsumerGroup && s.o.Match(name) {
			out = append(out, name)
		}
	}
	return out
}
