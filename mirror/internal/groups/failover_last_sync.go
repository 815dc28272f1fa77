package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// lastSyncRequest is a request to copy the group offsets of some partitions one last time, before those partitions fail over. The result is
// a report for each partition, which lists the offsets that are not in sync with the source.
type lastSyncRequest struct {
	bounds     map[partkey.Key]Bounds
	idleTopics map[string]bool // topics that a switch has found idle and fully copied; they are synced while their mirroring still runs
	// a switch has already synced the offsets and decided to move the clients, so only the ledger notes remain to be made
	switchDecided bool
	// result receives the outcome if a switch makes the request before it decides to move the clients. It is nil if a failover makes the
	// request.
	result *SwitchSyncResult
	notes  []*ledger.Note // the ledger notes that the caller must store, if switchDecided is set
	done   chan error
}

const (
	// lastSyncTimeout limits how long a failover waits for its last sync of group offsets.
	lastSyncTimeout = 30 * time.Second
	// sourceTimeout is how long a failover waits for a source that doesn't respond. downSourceTimeout applies instead if the source was
	// already down before.
	sourceTimeout     = 2 * time.Second
	downSourceTimeout = 300 * time.Millisecond
	// recheckTimeout limits how long a failover checks whether offsets that were in sync have changed on the destination.
	recheckTimeout = 2 * time.Second
	// gatherWait is how long a last sync waits for further partitions of the same failover, so that one sync serves them all.
	gatherWait = 100 * time.Millisecond
)

// LastSync copies a partition's group offsets one last time, before the partition becomes STOPPED. b holds the final start and end of the
// partition's copy. LastSync stores notes in the ledger that say which offsets were copied and which were not. It returns when the notes
// are stored, or after a timeout.
//
// If b.SwitchDecided is set, clients are waiting for the failover. LastSync then returns the notes instead of storing them, and the caller
// must store them together with the failover.
func (s *Sync) LastSync(ctx context.Context, k partkey.Key, b Bounds) ([]*ledger.Note, error) {
	x := &lastSyncRequest{bounds: map[partkey.Key]Bounds{k: b}, switchDecided: b.SwitchDecided}
	if err := s.awaitLastSync(ctx, x); err != nil {
		return nil, err
	}
	return x.notes, nil
}

func (s *Sync) awaitLastSync(ctx context.Context, x *lastSyncRequest) error {
	ctx, cancel := context.WithTimeout(ctx, lastSyncTimeout)
	defer cancel()
	x.done = make(chan error, 1)
	s.mu.Lock()
	s.waiting = append(s.waiting, x)
	if s.cancel != nil {
		s.cancel()
	}
	s.mu.Unlock()
	for _, wake := range []chan struct{}{s.wake, s.publish} {
		ctxsync.Wake(wake)
	}
	select {
	case err := <-x.done:
		return err
	case <-ctx.Done():
		s.mu.Lock()
		s.waiting = slices.DeleteFunc(s.waiting, func(y *lastSyncRequest) bool { return y == x })
		s.mu.Unlock()
		return fmt.Errorf("not done within %v: %w", lastSyncTimeout, ctx.Err())
	}
}

// takeWaiting removes and returns queued requests for a last sync of group offsets. If switchDecided is set, it takes the requests that
// were made after a switch decided to move the clients. Otherwise it takes all other requests. The caller must hold mu.
func (s *Sync) takeWaiting(switchDecided bool) (taken []*lastSyncRequest) {
	s.waiting = slices.DeleteFunc(s.waiting, func(x *lastSyncRequest) bool {
		if x.switchDecided == switchDecided {
			taken = append(taken, x)
		}
		return x.switchDecided == switchDecided
	})
	return taken
}

// runLastSyncs carries out the waiting requests for a last sync before a failover.
func (s *Sync) runLastSyncs(ctx context.Context) {
	if s.finishDecided(ctx) {
		return
	}
	last := syncPass{fenced: s.fenced()}
	if c := s.o.Clients; last.fenced && c.urgentSrc != nil {
		s.src = c.urgentSrc
		s.dst = c.urgentDst
		defer func() {
			s.src = c.src
			s.dst = c.dst
		}()
	}

	s.gatherRequests(ctx, last)
	s.cycles++
	parts := partSet{}
	resumed := partSet{}
	s.mu.Lock()
	all := s.takeWaiting(false)
	s.mu.Unlock()
	for _, x := range all {
		if len(x.idleTopics) > 0 {
			last.idleTopics = x.idleTopics
			s.updatePartitions()
		}
	}

	s.mu.Lock()
	for _, x := range all {
		for k, b := range x.bounds {
			p := s.part(k)
			if p.lastSyncDone {
				// The partition was failed over and then failed back, and no sync cycle has processed it since. The ledger lists the groups
				// whose offsets Lockstep has copied. The failback may have changed that list, so it must be loaded again.
				p.copiesLoaded = false
			}
			if p.bounds.FailedOver {
				resumed[p] = true
			}
			p.Update(b, 0, s.cycles)
			// The source's new log start offset may still be waiting to be applied to the copy, and that wait may not end before the
			// failover. Clearing blockedStart makes this sync handle the log start anew.
			p.blockedStart = 0
			p.reason = Stopped
			p.lastSyncDone = true
			p.since = s.now().Unix()
			p.report = &report{complete: true}
			parts[p] = true
		}
	}
	s.invalidateSource(resumed)
	s.prune(false)
	s.mu.Unlock()

	allRead := s.syncNow(ctx, parts, last, true)
	// While a switch is FENCED, an incomplete sync is tried again. The clients join their groups on the destination right afterwards, so an
	// offset that is written later is of no use to them.
	for try := 1; last.fenced && try < fencedTries; try++ {
		if allRead && !parts.unfinished() {
			break // The source has responded for all groups, and no offset is left that another try could write.
		}
		if !s.fenced() {
			break // The switch is no longer FENCED, so no client waits for this sync.
		}
		backoff.Sleep(ctx, time.Duration(try)*fencedRetryPause)
		allRead = s.syncNow(ctx, parts, last, true)
	}
	for s.fenced() && ctx.Err() == nil && s.saveUnconfirmedCommits(ctx) != nil {
		backoff.Sleep(ctx, fencedRetryPause)
	}

	for _, x := range all {
		if !allRead || !last.fenced {
			// A switch can skip the usual last sync for topics that are idle and fully copied. That is safe only if the source has
			// responded for all groups while the switch was FENCED.
			x.idleTopics = nil
		}
		if x.result != nil {
			// The ledger's list of copied offsets is written now, because another instance may carry out the failovers. That instance would
			// treat an unlisted offset as a client's commit, and keep it after the source has deleted the offset.
			s.saveCopies(ctx, s.fillSwitchResult(x, parts, last))
			x.done <- nil
		}
	}
	s.storeFailoverNotes(ctx, parts, slices.DeleteFunc(all, func(x *lastSyncRequest) bool { return x.result != nil }))
}

// storeFailoverNotes writes the ledger notes of the partitions that are about to become STOPPED, and then lets their waiting failovers
// continue.
func (s *Sync) storeFailoverNotes(ctx context.Context, parts partSet, all []*lastSyncRequest) {
	parts.markFailedOver()
	s.saveCopies(ctx, parts)
	err := s.saveReports(ctx)
	for _, x := range all {
		x.done <- err
	}
}

// partSet is a set of partitions that this instance mirrors. It selects the partitions whose group offsets an operation handles, such as
// those of one failover.
type partSet map[*Partition]bool

func (ps partSet) markFailedOver() {
	for p := range ps {
		p.report.Failover = groupreport.FailoverOf(p.bounds.Log)
		p.report.unsaved = true
		p.copiesUnsaved = true
		p.markActive()
	}
}

func (ps partSet) has(p *Partition) bool { return ps[p] }

// syncNow reads all groups from the source, and commits their newest offsets on the destination. If the source doesn't respond, it uses the
// offsets that were read earlier. The offsets that remain out of sync are listed in each partition's report. The result says whether the
// source has responded for all groups.
//
// An offset is committed only after the output that the group's application may have written is mirrored.
func (s *Sync) syncNow(ctx context.Context, parts partSet, x syncPass, failingOver bool) bool {
	x.scope = func(p *Partition) bool {
		// A switch doesn't fail its idle, fully copied topics over before it moves the clients, so their partitions are not in the set
		// parts. Their group offsets must be synced all the same, because the groups move too.
		return parts[p] || (x.idleTopics[p.Topic] && isMirrored(p))
	}

	var starts map[*Partition]int64
	var beside sync.WaitGroup
	reqCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	if failingOver {
		beside.Go(func() { starts = s.readAdvancedStarts(reqCtx, parts) })
	}
	var dstGroups listResult
	if x.fenced {
		// The destination's groups can be listed early, because no client joins a group there until the switch decides to move the clients.
		// If this fails, applyAll lists the groups again.
		beside.Go(func() { dstGroups, _ = s.listGroups(reqCtx, s.dst, requestTimeout, time.Time{}) })
	}

	allRead, err := s.readAll(ctx, x)
	if err != nil {
		s.log.Warn("the source can't be asked for group offsets, so the newest known ones count", "err", err, "cause", errorCode(err))
		cancel()
	}
	beside.Wait()
	if dstGroups.whole {
		s.dstGroups = dstGroups.groupListing
		x.listed = true
	}

	if failingOver {
		if err == nil {
			s.setNextStarts(starts)
		}
		s.blockStarts(x)
		s.releaseUnreadStarts()
	}

	if x.fenced && err == nil {
		s.releaseFenced(ctx, x)
	} else {
		s.release(ctx, x, err == nil, retryPause)
	}
	if x.Force {
		s.releaseAll(x)
	}
	if failingOver {
		s.applyJournalOffsets(parts)
	}
	s.applyAll(ctx, x, failingOver)

	for _, l := range s.pendingRounds {
		maps.DeleteFunc(l.parts, func(p *Partition, _ bool) bool { return parts[p] })
	}
	waiting := false
	rounds := len(s.barrier.rounds)
	// The source responds, no operator has forced the offsets to be written without waiting, and the sync is not limited to some groups.
	wholeSync := err == nil && !x.Force && len(x.only) == 0
	if rounds > 0 && wholeSync && !s.barrier.rounds[rounds-1].endsReadAt.IsZero() {
		// Some group offsets may not be copied yet, because other partitions of the mirror are still catching up with the source. The
		// offsets are queued in s.pendingRounds, and are written after this failover if those partitions do catch up. The source's high
		// watermarks are the target for that, so they must have been read (endsReadAt).
		waiting = true
		s.pendingRounds = append(s.pendingRounds, pendingRound{maps.Clone(parts), maps.Clone(s.barrier.rounds[rounds-1].required)})
	}

	for p := range parts {
		r := p.report
		r.AllRead = allRead
		r.Waiting = waiting && p.lastSyncDone
		r.unsaved = true
		// followed says whether the periodic sync cycles have been reading this partition's commits until now. They stop doing so at a
		// failover.
		followed := failingOver || !p.lastSyncDone
		if allRead {
			r.ReadUntil = s.now().UTC()
		} else if followed && p.beganCycle <= s.plan.done {
			// The source has not responded for all groups. So the report gets the time up to which the regular syncs had read the commits.
			// That time is valid for the partition only if all groups have been read once since the partition's mirroring began.
			r.ReadUntil = s.contact.readUntil.UTC()
		}
	}

	s.summarize(parts, parts.has)
	s.listBehind(parts)
	return allRead
}

// applyAll compares the selected groups' offsets on the two clusters, and commits the differences on the destination. x selects the groups.
// During a failover, producers are waiting. So the groups that were in sync at their previous comparison come last, and get little time.
func (s *Sync) applyAll(ctx context.Context, x syncPass, failingOver bool) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var urgent, settled []string
	if (x.listed || s.listDestination(ctx) == nil) && failingOver {
		urgent = s.destinationOnlyGroups() // These groups' commits may lie above the offset at which the copy ends (H13).
	}
	for name, g := range s.groups {
		concerned := false
		inSync := failingOver && !s.dstGroups.groups[name].active && !s.vanished(g)
		g.each(x.scope, func(e *offsetEntry) {
			concerned = true
			inSync = inSync && e.settled() && e.dst.At <= e.part.bounds.End
		})
		switch {
		case !concerned || !x.covers(name):
			// This sync covers none of the group's offsets.
		case inSync:
			settled = append(settled, name)
		default:
			urgent = append(urgent, name)
		}
	}

	s.apply(ctx, urgent, x)
	ctx, cancel = context.WithTimeout(ctx, recheckTimeout)
	defer cancel()
	s.apply(ctx, settled, x)
}

// readAll reads the offsets of the selected groups from the source. x selects the groups. It returns false if some groups could not be
// read, and also an error if the source doesn't respond at all.
func (s *Sync) readAll(ctx context.Context, x syncPass) (bool, error) {
	limit := sourceTimeout
	if s.contact.down || (s.o.SourceLost != nil && s.o.SourceLost()) {
		// The source has failed to respond before, or an operator has declared it lost. A longer wait would only delay the failover.
		limit = downSourceTimeout
	}
	var srcGroups listResult
	var unlisted error
	var listing sync.WaitGroup
	defer listing.Wait()
	reqCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	listing.Go(func() { srcGroups, unlisted = s.listGroups(reqCtx, s.src, sourceTimeout, time.Time{}) })
	if err := s.checkSource(ctx, limit, time.Time{}); err != nil {
		return false, err
	}
	if err := s.findMirroredBack(ctx, x); err != nil {
		return false, err
	}
	listing.Wait()
	limit = readTimeout
	if _, err := s.watchListed(srcGroups, unlisted); err != nil || !s.plan.whole {
		limit = sourceTimeout
	}
	s.checkRights(ctx)
	s.loadCopies(ctx, x, sourceTimeout)

	picked := map[string]bool{}
	for name := range s.plan.watched {
		if x.covers(name) {
			picked[name] = false
		}
	}
	return s.readGroups(ctx, picked, x, limit) && s.plan.whole, nil
}

// releaseAll allows the newest offsets from the source to be committed at once, without waiting until the applications' output is mirrored.
// x selects the groups and partitions.
func (s *Sync) releaseAll(x syncPass) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, g := range s.groups {
		if x.covers(name) {
			g.each(x.scope, func(e *offsetEntry) {
				if e.blocked {
					e.release(e.read)
				}
			})
		}
	}
}
