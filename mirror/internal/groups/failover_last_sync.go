package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// lastSync is a request to copy the groups' offsets of some partitions a last time, before their failover, or stop. The outcome is each
// partition's report, which lists the offsets that are not in step with the source.
type lastSync struct {
	bounds map[partkey.Key]Bounds
	quiet  map[string]bool // topics that a switch has found idle and fully copied; they are synced without being halted
	due    bool            // see [Bounds].Due
	result *Completion     // nil unless the stops are to follow a switch's decision
	notes  []*ledger.Note  // for a stop that is due
	done   chan error
}

const (
	// lastLimit bounds how long a stop waits for its last sync.
	lastLimit = 30 * time.Second
	// lastSource is how long a stop waits for a silent source, and lastDown for one
	// that was silent before.
	lastSource = 2 * time.Second
	lastDown   = 300 * time.Millisecond
	// lastRecheck is how long a stop looks for changes to offsets that were in step.
	lastRecheck = 2 * time.Second
	// lastGather lets the partitions of one stop come together.
	lastGather = 100 * time.Millisecond
)

// Last syncs the groups of a partition that is about to be STOPPED with these
// bounds. It returns when the report is stored or the time is over.
// If the stop is due, clients wait for it. So the notes are returned instead, and the caller must store them with the stop.
func (s *Sync) Last(ctx context.Context, k partkey.Key, b Bounds) ([]*ledger.Note, error) {
	x := &lastSync{bounds: map[partkey.Key]Bounds{k: b}, due: b.Due}
	if err := s.await(ctx, x); err != nil {
		return nil, err
	}
	return x.notes, nil
}

func (s *Sync) await(ctx context.Context, x *lastSync) error {
	ctx, cancel := context.WithTimeout(ctx, lastLimit)
	defer cancel()
	x.done = make(chan error, 1)
	s.mu.Lock()
	s.waiting = append(s.waiting, x)
	if s.cancel != nil {
		s.cancel()
	}
	s.mu.Unlock()
	for _, wake := range []chan struct{}{s.wake, s.publish} {
		turn.Wake(wake)
	}
	select {
	case err := <-x.done:
		return err
	case <-ctx.Done():
		s.mu.Lock()
		s.waiting = slices.DeleteFunc(s.waiting, func(y *lastSync) bool { return y == x })
		s.mu.Unlock()
		return fmt.Errorf("not done within %v: %w", lastLimit, ctx.Err())
	}
}

// takeWaiting removes and returns the requests that are due, or the others. mu is held.
func (s *Sync) takeWaiting(due bool) (taken []*lastSync) {
	s.waiting = slices.DeleteFunc(s.waiting, func(x *lastSync) bool {
		if x.due == due {
			taken = append(taken, x)
		}
		return x.due == due
	})
	return taken
}

// finish does the last syncs that are waited for.
func (s *Sync) finish(ctx context.Context) {
	if s.finishDue(ctx) {
		return
	}
	last := pass{fenced: s.fenced()}
	if c := s.o.Common; last.fenced && c.urgentSrc != nil {
		s.src = c.urgentSrc
		s.dst = c.urgentDst
		defer func() {
			s.src = c.src
			s.dst = c.dst
		}()
	}

	s.gather(ctx, last)
	s.cycles++
	parts := partSet{}
	resumed := partSet{}
	s.mu.Lock()
	all := s.takeWaiting(false)
	s.mu.Unlock()
	for _, x := range all {
		if len(x.quiet) > 0 {
			last.quiet = x.quiet
			s.look()
		}
	}

	s.mu.Lock()
	for _, x := range all {
		for k, b := range x.bounds {
			p := s.part(k)
			if p.stopped { // no cycle has seen it mirrored since its previous stop, and the way back may have noted copies
				p.recalled = false
			}
			if p.bounds.Local {
				resumed[p] = true
			}
			p.Look(b, 0, s.cycles)
			p.heldStart = 0 // an earlier round may not pass in time
			p.reason = Stopped
			p.stopped = true
			p.since = s.now().Unix()
			p.report = &report{complete: true}
			parts[p] = true
		}
	}
	s.outdate(resumed)
	s.prune(false)
	s.mu.Unlock()

	asked := s.syncNow(ctx, parts, last, true)
	// While a switch is FENCED, the sync is tried again. Its clients join their groups here right afterwards, so an offset that comes
	// later is of no use to them.
	for try := 1; last.fenced && try < fencedTries; try++ {
		if asked && !parts.unfinished() {
			break // The source has responded for all groups, and no offset is left that another try could write.
		}
		if !s.fenced() {
			break // The switch is FENCED no more, so no client waits for this sync.
		}
		backoff.Sleep(ctx, time.Duration(try)*fencedPace)
		asked = s.syncNow(ctx, parts, last, true)
	}
	for s.fenced() && ctx.Err() == nil && s.tellDoubts(ctx) != nil {
		backoff.Sleep(ctx, fencedPace)
	}

	for _, x := range all {
		if !asked || !last.fenced {
			x.quiet = nil // A quiet topic can be in step only if the source has responded for all groups behind the fence.
		}
		if x.result != nil {
			// Another owner may make the stops. It would take a new copy for a client's own, which outlives its deletion.
			s.saveCopies(ctx, s.sumUp(x, parts, last))
			x.done <- nil
		}
	}
	s.storeStops(ctx, parts, slices.DeleteFunc(all, func(x *lastSync) bool { return x.result != nil }))
}

// storeStops writes the notes of the partitions that are about to be STOPPED, and lets those go on.
func (s *Sync) storeStops(ctx context.Context, parts partSet, all []*lastSync) {
	parts.markStopped()
	s.saveCopies(ctx, parts)
	err := s.save(ctx)
	for _, x := range all {
		x.done <- err
	}
}

type partSet map[*Part]bool

func (ps partSet) markStopped() {
	for p := range ps {
		p.report.Stop = groupreport.StopOf(p.bounds.Log)
		p.report.unsaved = true
		p.unsaved = true
		p.unsettle()
	}
}

func (ps partSet) has(p *Part) bool { return ps[p] }

// syncNow reads all groups if the source responds, commits the newest offsets that s.gate allows, and brings the partitions' reports up
// to date. It reports whether the source has responded for all groups.
//
// s.gate holds offsets back until the records that their groups may have written are mirrored. Each of its rounds holds some offsets,
// and needs the partitions to reach the high watermarks that the source had when it was asked.
func (s *Sync) syncNow(ctx context.Context, parts partSet, x pass, stopping bool) bool {
	x.scope = func(p *Part) bool {
		// The partitions of a switch's idle topics are not among parts, because they are still mirrored. Their groups move too.
		return parts[p] || (x.quiet[p.Topic] && mirrored(p))
	}

	var starts map[*Part]int64
	var beside sync.WaitGroup
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	if stopping {
		beside.Go(func() { starts = s.askStarts(asking, parts) })
	}
	var here listed
	if x.fenced { // nobody joins a group here before the decision
		beside.Go(func() { here, _ = s.listOn(asking, s.dst, askLimit, time.Time{}) }) // without it, applyAll asks again
	}

	asked, err := s.readAll(ctx, x)
	if err != nil {
		s.log.Warn("the source can't be asked for group offsets, so the newest known ones count", "err", err, "cause", errorCode(err))
		cancel()
	}
	beside.Wait()
	if here.whole {
		s.here = here.listing
		x.listed = true
	}

	if stopping {
		if err == nil {
			s.takeStarts(starts)
		}
		s.holdStarts(x)
		s.passUnread()
	}

	if x.fenced && err == nil {
		s.releaseFenced(ctx, x)
	} else {
		s.release(ctx, x, err == nil, retryPause)
	}
	if x.Force {
		s.releaseAll(x)
	}
	if stopping {
		s.raise(parts)
	}
	s.applyAll(ctx, x, stopping)

	for _, l := range s.late {
		maps.DeleteFunc(l.parts, func(p *Part, _ bool) bool { return parts[p] })
	}
	waiting := false
	rounds := len(s.gate.rounds)
	// The source responds, no operator has forced the offsets past s.gate, and the sync is not limited to some groups.
	wholeSync := err == nil && !x.Force && len(x.only) == 0
	if rounds > 0 && wholeSync && !s.gate.rounds[rounds-1].asked.IsZero() {
		// Some offsets are still held back. s.late has them written after the failover, if the partitions reach the high watermarks of
		// the newest round. A round whose asked is zero has none yet.
		waiting = true
		s.late = append(s.late, lateRound{maps.Clone(parts), maps.Clone(s.gate.rounds[rounds-1].needs)})
	}

	for p := range parts {
		r := p.report
		r.Asked = asked
		r.Waiting = waiting && p.stopped
		r.unsaved = true
		followed := stopping || !p.stopped // The regular syncs have read the source's commits for the partition until now.
		if asked {
			r.Heard = s.now().UTC()
		} else if followed && p.began <= s.plan.done {
			// The source has not responded for all groups, so the report says up to when the regular syncs had read its commits. That
			// holds for the partition only if a read of all groups has begun (plan.done) and ended since its mirroring began.
			r.Heard = s.contact.heard.UTC()
		}
	}

	s.summarize(parts, parts.has)
	s.listBehind(parts)
	return asked
}

// applyAll compares all groups of a pass with the destination. Those that were in
// step come last and get little of a stop's time, because producers are waiting.
func (s *Sync) applyAll(ctx context.Context, x pass, stopping bool) {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	var urgent, settled []string
	if (x.listed || s.listHere(ctx) == nil) && stopping {
		urgent = s.onlyHere() // Their commits may stand above the end at which the log stops (H13).
	}
	for name, g := range s.groups {
		concerned := false
		inStep := stopping && !s.here.groups[name].active && !s.vanished(g)
		g.each(x.scope, func(e *entry) {
			concerned = true
			inStep = inStep && e.settled() && e.dst.At <= e.part.bounds.End
		})
		switch {
		case !concerned || !x.covers(name):
			// The pass covers none of the group's offsets.
		case inStep:
			settled = append(settled, name)
		default:
			urgent = append(urgent, name)
		}
	}

	s.apply(ctx, urgent, x)
	ctx, cancel = context.WithTimeout(ctx, lastRecheck)
	defer cancel()
	s.apply(ctx, settled, x)
}

// readAll reads every group of a pass, and reports whether the source answered
// for all of them. An error means that it answers nothing.
func (s *Sync) readAll(ctx context.Context, x pass) (bool, error) {
	limit := lastSource
	if s.contact.down || (s.o.Gone != nil && s.o.Gone()) {
		// The source was silent before, or an operator has declared it lost. A longer wait would only delay the failover.
		limit = lastDown
	}
	var there listed
	var unlisted error
	var listing sync.WaitGroup
	defer listing.Wait()
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	listing.Go(func() { there, unlisted = s.listOn(asking, s.src, lastSource, time.Time{}) })
	if err := s.greet(ctx, limit, time.Time{}); err != nil {
		return false, err
	}
	if err := s.findEchoes(ctx, x); err != nil {
		return false, err
	}
	listing.Wait()
	limit = readLimit
	if _, err := s.watchListed(there, unlisted); err != nil || !s.plan.whole {
		limit = lastSource
	}
	s.checkRights(ctx)
	s.recall(ctx, x, lastSource)

	picked := map[string]bool{}
	for name := range s.plan.watched {
		if x.covers(name) {
			picked[name] = false
		}
	}
	return s.read(ctx, picked, x, limit) && s.plan.whole, nil
}

// releaseAll releases the newest offsets of a pass without asking the gate.
func (s *Sync) releaseAll(x pass) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, g := range s.groups {
		if x.covers(name) {
			g.each(x.scope, func(e *entry) {
				if e.held {
					e.release(e.read)
				}
			})
		}
	}
}
