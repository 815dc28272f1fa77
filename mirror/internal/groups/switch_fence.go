package groups

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// While a switch is FENCED, clients wait for the last sync of their offsets, and join their groups right after it. An offset that comes
// later is of no use to them. So that sync waits for conditions instead of fixed times, and leaves as little as it can for later.
//
// s.gate still holds offsets back until their groups' output is mirrored, because the source may die during the switch (R9). Each of
// its rounds holds some offsets, and needs the partitions to reach the source's high watermarks, or ends. A reach says how far one is.

const (
	// fencedPoll is the time between two looks at a condition.
	fencedPoll = 4 * time.Millisecond
	// fencedPace is the pause before the second try.
	fencedPace = 25 * time.Millisecond
	// fencedWait bounds the waits for commit markers and for other partitions. The
	// switch has its own limit, and giving up here would only make it fail.
	fencedWait = 10 * time.Second
	// fencedGather is how much longer each partition lets gather wait. A sync for only some of them delays the others.
	fencedGather = 2 * time.Millisecond
	// fencedYield is how long the cycles pause at a fence, for each partition.
	fencedYield = 300 * time.Microsecond
	// fencedTries allows for a coordinator that has moved, or whose members are just leaving.
	fencedTries = 4
)

func (s *Sync) fenced() bool { return s.o.Fenced != nil && s.o.Fenced() }

// fencedReach has at least the partitions that a sync behind the fence may wait for.
func (s *Sync) fencedReach() map[partkey.Key]Reach {
	if s.o.FencedReach == nil {
		return s.o.Reach()
	}
	return s.o.FencedReach()
}

// gather waits until the partitions of one failover have asked for their last sync, so that one sync serves them all. A switch
// fails all partitions over, so it counts those that have yet to ask.
func (s *Sync) gather(ctx context.Context, x pass) {
	if !x.fenced {
		backoff.Sleep(ctx, lastGather)
		return
	}
	expected := 0
	for k, r := range s.fencedReach() {
		p := s.find(k.Topic, k.Partition)
		switch {
		case !r.Mine:
			// Another instance syncs its groups.
		case r.Motion == Ended:
			// It is STOPPED already.
		case p != nil && p.stopped:
			// It has had its last sync, and won't ask again.
		default:
			expected++
		}
	}
	s.awaitWaiting(ctx, lastGather+time.Duration(expected)*fencedGather, func(waiting int) bool {
		return waiting >= expected || !s.fenced()
	})
}

// awaitWaiting returns when enough partitions wait for their last sync, or after some time.
func (s *Sync) awaitWaiting(ctx context.Context, patience time.Duration, enough func(waiting int) bool) {
	for limit := time.After(patience); ; {
		s.mu.Lock()
		waiting := 0
		for _, x := range s.waiting {
			waiting += len(x.bounds)
		}
		s.mu.Unlock()
		if enough(waiting) {
			return
		}
		select {
		case <-s.wake:
		case <-limit:
			return
		case <-ctx.Done():
			return
		}
	}
}

// unfinished reports whether another try could improve a partition's report.
func (ps partSet) unfinished() bool {
	unwritten := func(o groupreport.Offset) bool { return o.Owed || o.State == NoAnswerHere.String() }
	for p := range ps {
		if !p.report.Asked || slices.ContainsFunc(p.report.Behind, unwritten) {
			return true
		}
	}
	return false
}

// awaitMarkers waits until the transactions that have committed by now have their
// markers everywhere. It returns false if some are known to lack them.
//
// It takes the place of markerWait, and mostly costs one round trip. The switch has
// already waited out the commits of the fronts' clients, but others may go on.
func (s *Sync) awaitMarkers(ctx context.Context) bool {
	first, complete := s.src.committing(ctx)
	if !complete {
		backoff.Sleep(ctx, markerWait)
	}
	for until := time.Now().Add(fencedWait); len(first) > 0; {
		backoff.Sleep(ctx, fencedPoll)
		if ctx.Err() != nil || !s.fenced() || time.Now().After(until) {
			return false
		}
		if still, _ := s.src.committing(ctx); still != nil {
			maps.DeleteFunc(first, func(id string, _ bool) bool { return !still[id] })
		}
	}
	return true
}

// committing returns the transactional ids in PrepareCommit, or nil if the source
// does not tell. complete reports that the user may see all ids.
func (c *cluster) committing(ctx context.Context) (ids map[string]bool, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, lastSource)
	defer cancel()
	hidden := make(chan bool)
	go func() { hidden <- grouprights.HidesTransactions(ctx, c.cl) }()
	listed, err := kadm.NewClient(c.cl).ListTransactions(ctx, nil, []string{"PrepareCommit"})
	complete = !<-hidden
	if err != nil {
		return nil, false
	}
	ids = map[string]bool{}
	for id := range listed {
		if !strings.HasPrefix(id, ledger.TransactionalIDPrefix) {
			ids[id] = true
		}
	}
	return ids, complete
}

// releaseFenced lets all held offsets through as soon as their output is here. It
// also waits for other instances' STOPPING partitions, which are about to tell how
// far they are.
func (s *Sync) releaseFenced(ctx context.Context, x pass) {
	if len(s.gate.rounds) == 0 {
		return
	}
	last := s.gate.newest(s.now())
	var reach map[partkey.Key]Reach
	for until := time.Now().Add(fencedWait); ; backoff.Sleep(ctx, fencedPoll+perItem/10*time.Duration(len(reach))) {
		if last.asked.IsZero() || slices.Contains(slices.Collect(maps.Values(last.needs)), unknownEnd) {
			last.asked = time.Time{}
			if s.awaitMarkers(ctx) {
				s.askEnds(ctx, s.withPeers(s.fencedReach()), x)
			}
		}
		reach = s.withPeers(s.fencedReach())
		s.passRounds(reach, x)
		switch {
		case len(s.gate.rounds) == 0:
			return // All offsets have passed.
		case last.needs.hopeless(reach):
			return // The output that they wait for will never arrive.
		case ctx.Err() != nil, !s.fenced(), time.Now().After(until):
			return // The switch is FENCED no more, or the time is over. The offsets stay held.
		}
	}
}

// hopeless reports whether a partition has stopped short of the end that is needed.
func (n needs) hopeless(reach map[partkey.Key]Reach) bool {
	for k, end := range n {
		switch r := reach[k]; {
		case end == unknownEnd:
			// The source has not told its end, so the partition may have all that is needed.
		case r.Motion == Ended:
			return true // It is STOPPED, and mirrors nothing more.
		case r.Motion == Ending && r.Mine:
			// It is STOPPING in this instance, and mirrors nothing more. Another instance's partition might have reached the end, and not
			// have told so yet.
			return true
		}
	}
	return false
}
