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

// While a switch is FENCED, clients wait for the last sync of their group offsets, and join their groups right after that sync. An offset
// that is written later is of no use to them. So the last sync tries hard to write every offset, and it polls for conditions instead of
// sleeping for fixed times.
//
// Even now, an offset is copied only after the output that its application wrote is mirrored, because the source may die during the switch
// (R9).

const (
	// fencedPoll is the time between two checks of a condition while a switch is FENCED.
	fencedPoll = 4 * time.Millisecond
	// fencedRetryPause is the pause before the second try of a switch's last sync. Later pauses are multiples of it.
	fencedRetryPause = 25 * time.Millisecond
	// fencedWait limits two waits in a switch's last sync of group offsets: for the source's transaction markers, and for all partitions to
	// be fully mirrored. It is long, because the switch has its own time limit, and giving up earlier would only make the switch fail.
	fencedWait = 10 * time.Second
	// fencedGather is added, for each partition, to the time limit for collecting a switch's requests to sync group offsets. Each
	// partition's failover makes one request. All requests are collected first, because a sync for only some partitions would delay the
	// others.
	fencedGather = 2 * time.Millisecond
	// fencedCyclePause times the number of partitions is how long the periodic copying of group offsets pauses when a switch becomes
	// FENCED. The pause keeps that work from delaying the switch.
	fencedCyclePause = 300 * time.Microsecond
	// fencedTries is how often a switch's last sync is tried. A try can fail because a coordinator has moved, or because a group's members
	// are just leaving.
	fencedTries = 4
)

func (s *Sync) fenced() bool { return s.o.Fenced != nil && s.o.Fenced() }

// fencedProgress returns how far the partitions are mirrored. During a switch, it may omit the topics that the switch has found idle and
// fully copied.
func (s *Sync) fencedProgress() map[partkey.Key]CopyProgress {
	if s.o.FencedProgress == nil {
		return s.o.Progress()
	}
	return s.o.FencedProgress()
}

// gatherRequests collects the requests for a last sync of group offsets, which each partition makes before it fails over. One sync can then
// serve them all. Normally gatherRequests sleeps for a fixed time. In a switch, the number of partitions is known, so it waits until all
// requests have arrived or a time limit has passed.
func (s *Sync) gatherRequests(ctx context.Context, x syncPass) {
	if !x.fenced {
		backoff.Sleep(ctx, gatherWait)
		return
	}
	expected := 0
	for k, r := range s.fencedProgress() {
		p := s.find(k.Topic, k.Partition)
		switch {
		case !r.Owned:
			// Another instance syncs this partition's groups.
		case r.State == FailedOver:
			// The partition is STOPPED already.
		case p != nil && p.lastSyncDone:
			// The partition has had its last sync, and won't request another.
		default:
			expected++
		}
	}
	s.awaitRequests(ctx, gatherWait+time.Duration(expected)*fencedGather, func(waiting int) bool {
		return waiting >= expected || !s.fenced()
	})
}

// awaitRequests waits until enough partitions have requested the last sync of group offsets before their failover, or until the timeout.
// The function enough is called with the current number of such partitions.
func (s *Sync) awaitRequests(ctx context.Context, timeout time.Duration, enough func(waiting int) bool) {
	for limit := time.After(timeout); ; {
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

// unfinished reports whether the sync of group offsets is worth another try. It returns true if any partition in ps has groups that were
// not read, or offsets that were not written.
func (ps partSet) unfinished() bool {
	unwritten := func(o groupreport.UnsyncedOffset) bool {
		return o.Pending || o.State == DestinationUnavailable.String()
	}
	for p := range ps {
		if !p.report.AllRead || slices.ContainsFunc(p.report.Behind, unwritten) {
			return true
		}
	}
	return false
}

// awaitMarkers waits until the source has written all markers of the transactions that have committed by now. High watermarks that are read
// afterwards then include those markers. It returns false if it gives up while markers are still missing.
//
// Outside a switch, Lockstep just sleeps for markerWait instead, whereas awaitMarkers usually costs one round trip. The switch has already
// waited for the commits that go through the fronts, but clients that bypass the fronts may still commit.
func (s *Sync) awaitMarkers(ctx context.Context) bool {
	first, complete := s.src.committingTxns(ctx)
	if !complete {
		backoff.Sleep(ctx, markerWait)
	}
	for until := time.Now().Add(fencedWait); len(first) > 0; {
		backoff.Sleep(ctx, fencedPoll)
		if ctx.Err() != nil || !s.fenced() || time.Now().After(until) {
			return false
		}
		if still, _ := s.src.committingTxns(ctx); still != nil {
			maps.DeleteFunc(first, func(id string, _ bool) bool { return !still[id] })
		}
	}
	return true
}

// committingTxns returns the transactional ids that are in the state PrepareCommit, or nil if ListTransactions fails. complete reports
// whether the user may see all ids.
func (c *groupClient) committingTxns(ctx context.Context) (ids map[string]bool, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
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

// releaseFenced is used while a switch is FENCED. It waits until the mirror has caught up with the source, and then allows all queued group
// offsets to be committed. Unlike release, it also waits for other instances' STOPPING partitions, because those instances are about to
// publish their progress.
func (s *Sync) releaseFenced(ctx context.Context, x syncPass) {
	if len(s.barrier.rounds) == 0 {
		return
	}
	last := s.barrier.openRound(s.now())
	var progress map[partkey.Key]CopyProgress
	for until := time.Now().Add(fencedWait); ; backoff.Sleep(ctx, fencedPoll+perItem/10*time.Duration(len(progress))) {
		if last.endsReadAt.IsZero() || slices.Contains(slices.Collect(maps.Values(last.required)), unknownEnd) {
			last.endsReadAt = time.Time{}
			if s.awaitMarkers(ctx) {
				s.readEnds(ctx, s.withPeers(s.fencedProgress()), x)
			}
		}
		progress = s.withPeers(s.fencedProgress())
		s.releaseReadyRounds(progress, x)
		switch {
		case len(s.barrier.rounds) == 0:
			return // All offsets have been released.
		case last.required.unreachable(progress):
			return // The records that the offsets wait for will never be mirrored.
		case ctx.Err() != nil, !s.fenced(), time.Now().After(until):
			return // The switch is no longer FENCED, or the time is over. The offsets are not released.
		}
	}
}

// unreachable reports whether the mirror can never reach all of the source's high watermarks in n. That is the case if a partition's
// mirroring has ended below its high watermark.
func (n requiredEnds) unreachable(progress map[partkey.Key]CopyProgress) bool {
	for k, end := range n {
		switch r := progress[k]; {
		case end == unknownEnd:
			// The source has not returned its high watermark, so the copy may already have all required records.
		case r.State == FailedOver:
			return true // The partition is STOPPED, and mirrors nothing more.
		case r.State == FailingOver && r.Owned:
			// The partition is STOPPING in this instance, and mirrors nothing more. Another instance's STOPPING partition doesn't count,
			// because it might have reached the end without having published that yet.
			return true
		}
	}
	return false
}
