package groups

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/coalesce"
)

// sourceContact describes the contact between the sync of group offsets and the source: the time of the last response, and the time up to
// which the source's commits have been read. It decides how long a failover waits for the source. The verdict uses it to say how current
// the copied offsets are.
type sourceContact struct {
	checkedAt       time.Time // when the source last returned its cluster id
	down            bool      // the newest request for the cluster id failed, or returned the wrong id
	readUntil       time.Time // commits before this time have been read
	rightsCheckedAt time.Time // when the user's rights were last checked
}

// clusterIDResult is the cluster id from the source's Metadata response, with the time of the response. It shows that the source is
// reachable and is the cluster that is mirrored.
type clusterIDResult struct {
	cluster string
	at      time.Time
}

// listResult is the outcome of sending ListGroups to all brokers of a cluster: the groups that were found, and the error of a broker that
// did not respond. It is cached, so that all waves of a mirror can use one result.
type listResult struct {
	groupListing
	missing error
}

// acceptedSince says how old a cached response may be. The syncs of a mirror's waves share their responses, and a response is reused only
// if it was requested after the returned time. The zero time forbids any reuse. It is returned if fresh is set, or if the mirror has no
// waves.
func (s *Sync) acceptedSince(fresh bool, life time.Duration) time.Time {
	if fresh || len(s.o.Clients.syncs) == 1 {
		return time.Time{}
	}
	return s.now().Add(-life)
}

// sharedResult returns a response from the cache that the waves share, if that response was requested after the given time. Otherwise it
// calls request. If the time is zero, sharedResult bypasses the cache: it calls request at once, and doesn't store the result.
func sharedResult[T any](
	ctx context.Context,
	s *Sync,
	r *coalesce.ResponseCache[T],
	since time.Time,
	request func() (T, error),
) (T, error) {
	if since.IsZero() {
		return request()
	}
	value, _, err := r.Get(ctx, s.now, since, request)
	return value, err
}

// checkSource makes sure that the source responds, and that its cluster id is the expected one. It may reuse a cached response that was
// requested after the given time; see [Sync.acceptedSince].
func (s *Sync) checkSource(ctx context.Context, limit time.Duration, since time.Time) error {
	reqCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	result, err := sharedResult(reqCtx, s, &s.src.clusterID, since, func() (clusterIDResult, error) {
		p, err := ask.Any(reqCtx, s.src.cl)
		return clusterIDResult{p.Cluster, s.now()}, err
	})
	if id, want := result.cluster, s.o.SourceID(); err == nil && want != "" && want != id {
		err = fmt.Errorf("source.bootstrap leads to cluster %s, but the mirrored one is %s: no group offsets are taken from it", id, want)
	}
	if ctx.Err() == nil { // an interrupted request says nothing about the source
		s.contact.down = err != nil
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	s.contact.checkedAt = result.at
	return nil
}

func (s *Sync) listGroups(ctx context.Context, c *groupClient, limit time.Duration, since time.Time) (listResult, error) {
	ctx, cancel := transit.WithTimeout(ctx, limit, c.cl)
	defer cancel()
	return sharedResult(ctx, s, &c.groups, since, func() (listResult, error) {
		groups, missing, err := c.list(ctx, limit)
		if c == s.dst {
			s.ignoreVacantSeats(groups)
		}
		return listResult{groupListing{groups, s.now(), missing == nil}, missing}, err
	})
}

func (s *Sync) listDestination(ctx context.Context) error {
	return s.listDestinationSince(ctx, time.Time{})
}

// listDestinationSince refreshes s.dstGroups, the list of the destination's groups. The syncs of all waves share a cached ListGroups
// response. That response is reused only if it was requested after both the given time and the last refresh.
func (s *Sync) listDestinationSince(ctx context.Context, since time.Time) error {
	if !since.IsZero() && since.Before(s.dstGroups.at) {
		since = s.dstGroups.at
	}
	l, err := s.listGroups(ctx, s.dst, requestTimeout, since)
	if ctx.Err() == nil {
		s.mu.Lock()
		s.health.dstListFailed = err != nil
		s.mu.Unlock()
	}
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if l.missing != nil && ctx.Err() == nil {
		s.log.Warn("not every broker of the destination lists its groups", "err", l.missing)
	}
	s.dstGroups = l.groupListing
	return nil
}

// watchListed adds the source's listed groups to the read schedule, and returns the groups that are new. A group that is no longer listed
// stays in the schedule until its offsets are fetched. Only that fetch shows whether the group was deleted, or whether the user may not
// describe it.
func (s *Sync) watchListed(l listResult, err error) (added []string, _ error) {
	groups, missing := l.groups, l.missing
	s.plan.whole = missing == nil && err == nil
	if err != nil {
		return nil, fmt.Errorf("source: %w", err)
	}
	if missing != nil {
		s.log.Warn("not every broker of the source lists its groups", "err", missing)
	}
	s.plan.groupListing = l.groupListing
	for name, l := range groups {
		if s.plan.watched[name] == nil {
			if !s.o.Match(name) {
				continue
			}
			added = append(added, name)
		}
		s.plan.getOrAdd(name).share = l.share
	}
	s.plan.sort()
	return added, nil
}

// readDue reads the offsets of the source's groups that are due, or of all groups if whole is set. A group is due in three cases:
//   - The source's offsets topic has shown a commit of the group (a hint).
//   - The offsets topic can't show the group's commits, and it is the group's turn to be polled.
//   - The sweep has reached the group. A sweep reads all groups once in each interval, some in each call.
func (s *Sync) readDue(ctx context.Context, x syncPass, whole bool) error {
	now := s.now()
	p := &s.plan
	if whole || s.contact.down || now.Sub(s.contact.checkedAt) >= time.Second {
		if err := s.checkSource(ctx, requestTimeout, s.acceptedSince(whole || s.contact.down, time.Second)); err != nil {
			return err
		}
	}
	fed := s.feed.running.Load()
	p.again = s.feed.gap.Swap(false) || p.again
	// The next sweep over all groups begins only when the previous sweep has finished. Normally it also waits for the interval. It doesn't
	// if p.again is set, which means that commits may have been missed.
	sweepDue := p.again || now.Sub(p.began) >= s.o.Interval
	begin := whole || (len(p.sweep) == 0 && sweepDue)
	// the groups to read; the value is true for a group that the periodic read of all groups (the sweep) has picked
	picked := map[string]bool{}
	if begin {
		s.feed.sawGroup.Store(false) // The list below has each group that has committed so far.
	}
	if begin || (!fed && p.stale(now)) {
		// A sweep, which reads all groups, needs a fresh list of the groups. If the offsets topic is not being read, only such a list shows
		// new groups between two sweeps. So the list is then renewed whenever it is stale.
		added, err := s.watchListed(s.listGroups(ctx, s.src, requestTimeout, s.acceptedSince(whole, time.Nanosecond)))
		if err != nil {
			return err
		}
		p.listed = now
		if begin {
			p.sweep = p.names
			p.began = now
			p.cycle = s.cycles
			p.findsMissed = p.again
			p.again = false
			s.src.forgetVersions()
			s.dst.forgetVersions()
		} else {
			p.sweep = append(added, p.sweep...)
			p.findsMissed = p.findsMissed || len(added) > 0
		}
	}
	if !s.loadCopiesDue.IsZero() && !now.Before(s.loadCopiesDue) {
		// loadCopies reads from the ledger which groups' offsets Lockstep has copied. It must run after ListGroups, because it checks that
		// a group has the same type on both clusters.
		s.loadCopies(ctx, x, requestTimeout)
	}
	s.checkRights(ctx)
	for _, name := range p.poll(now, fed) {
		picked[name] = false
	}
	if fed {
		s.readFeedEnds(ctx)
	}
	known := s.pickHinted(picked)
	if !fed || whole {
		known = earlier(s.contact.checkedAt, p.listed)
	}
	rest, budget := p.sweep, sweepBudget
	if whole {
		budget = math.MaxInt
	}
	p.pickFromSweep(picked, budget)
	responded := s.readGroups(ctx, picked, x, readTimeout)
	if ctx.Err() != nil {
		p.sweep = rest
		return ctx.Err()
	}
	p.findsMissed = p.findsMissed && len(p.sweep) > 0
	if len(p.sweep) == 0 && p.done != p.cycle {
		p.done = p.cycle
		s.markSwept(p.began)
	}
	// The verdict assumes that Lockstep has read every commit before contact.readUntil. So that time doesn't advance while a commit may
	// have been missed.
	known = earlier(known, p.lastLap)
	switch {
	case !responded || !p.whole:
		// A coordinator has not responded, or a broker has not listed its groups.
	case p.mayMissCommits() || s.feed.gap.Load():
		// There may be commits that only a sweep over all groups will find.
	case known.After(s.contact.readUntil):
		s.contact.readUntil = known
	}
	return nil
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// pickHinted adds to picked the groups whose commits have appeared in the offsets topic, but have not been fetched yet. It adds as many as
// one sync cycle reads, beginning with the groups that have waited longest. It returns a time: once the picked groups are read, Lockstep
// has all commits from before that time.
func (s *Sync) pickHinted(picked map[string]bool) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	through := s.feed.progress.advance()
	oldestFirst := func(a, b string) int { return s.hints[a].after.Compare(s.hints[b].after) }
	for _, name := range slices.SortedFunc(maps.Keys(s.hints), oldestFirst) {
		if _, ok := picked[name]; !ok && len(picked) >= groupsAtOnce {
			return earlier(through, s.hints[name].after)
		}
		picked[name] = false
	}
	return through
}

func (s *Sync) markSwept(began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.health.swept = s.now()
	s.met.cycle.Set(s.now().Sub(began).Seconds())
}

// readGroups fetches from the source the offsets of the groups in picked, and reports whether every coordinator responded. New offsets are
// queued, and are copied only when the mirror has caught up with the source. If a group's value in picked is true, the group is also
// scheduled for a comparison with the destination.
func (s *Sync) readGroups(ctx context.Context, picked map[string]bool, x syncPass, limit time.Duration) (responded bool) {
	var names, shares []string
	for _, name := range slices.Sorted(maps.Keys(picked)) {
		if s.plan.getOrAdd(name).share {
			shares = append(shares, name)
		} else {
			names = append(names, name)
		}
	}
	if len(s.plan.names) != len(s.plan.watched) {
		s.plan.sort()
	}
	s.hasGroups.Store(len(s.plan.names) > 0 || s.feed.sawGroup.Load())
	responded = true
	take := func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		compare, requested := picked[name]
		failed := err != nil && sourceReason(err) == SourceUnavailable
		responded = responded && !failed
		if !requested || ctx.Err() != nil {
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.plan.getOrAdd(name).failed = failed
		s.storeFetched(name, ts, err, x)
		s.checkHint(name)
		if g := s.groups[name]; g != nil && compare {
			s.queueCompare(g)
		}
	}
	rctx, cancel := transit.WithTimeout(ctx, limit, s.src.cl)
	defer cancel()
	s.readDecided(ctx, rctx, names, x, take)
	s.src.fetchShareOffsets(rctx, shares, s.mirroredEnd, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		assumed := s.fillStarts(rctx, name, ts, x)
		take(name, ts, err)
		s.mu.Lock()
		defer s.mu.Unlock()
		if g := s.groups[name]; g != nil && len(assumed) > 0 {
			maps.Copy(g.shares().assumed, assumed)
		}
	})
	return responded
}

// storeFetched stores the source's response for one group. New offsets are queued, and are copied only when the mirror has caught up with
// the source. The caller must hold mu.
func (s *Sync) storeFetched(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error, x syncPass) {
	now := s.now()
	w := s.plan.getOrAdd(name)
	g := s.group(name)
	if g.share != w.share { // The name now belongs to another type of group.
		*g = groupState{name: name, share: w.share}
	}
	if err != nil {
		g.setReason(sourceReason(err), err, now)
		return
	}
	if g.reason != 0 {
		g.setReason(0, nil, now)
	}
	if _, listed := s.plan.groups[name]; !listed && len(ts) == 0 && len(g.entries) == 0 {
		// The group was deleted or has expired, and no offset of it is left to delete on the destination.
		delete(s.plan.watched, name)
		delete(s.groups, name)
		return
	}
	w.offsets = 0
	for i := range ts {
		w.offsets += len(ts[i].Partitions)
	}
	if g.merge(ts, s.find, x.acceptsCommits, s.cycles, s.plan.done, now) {
		w.changed = now
	}
	if len(g.entries) == 0 {
		delete(s.groups, name) // The group reads none of this instance's partitions.
		return
	}
	if slices.ContainsFunc(g.entries, func(e offsetEntry) bool { return e.read.At >= 0 }) {
		g.hadOffsets = now
	}
	s.barrier.add(g, x, now)
}
