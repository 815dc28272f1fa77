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

// contact is what is known about the source's answering.
type contact struct {
	greeted time.Time // when it last told its cluster id
	down    bool      // it failed to do so since
	heard   time.Time // commits before this time have been read
	probed  time.Time // when the user's rights were last looked at
}

// greeting is the source's answer to the question for its id.
type greeting struct {
	cluster string
	at      time.Time
}

// listed is the result of [cluster.list].
type listed struct {
	listing
	missing error
}

// acceptedSince returns from when on the answer to another wave's question will do, or the zero time if none will.
func (s *Sync) acceptedSince(fresh bool, life time.Duration) time.Time {
	if fresh || len(s.o.Common.syncs) == 1 {
		return time.Time{}
	}
	return s.now().Add(-life)
}

// recent is [coalesce.Recent.Get], but with the zero time it asks at once and keeps the answer to itself.
func recent[T any](ctx context.Context, s *Sync, r *coalesce.Recent[T], since time.Time, ask func() (T, error)) (T, error) {
	if since.IsZero() {
		return ask()
	}
	value, _, err := r.Get(ctx, s.now, since, ask)
	return value, err
}

// greet makes sure that the source answers and is the mirrored cluster. since is as from [Sync.acceptedSince].
func (s *Sync) greet(ctx context.Context, limit time.Duration, since time.Time) error {
	asking, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	g, err := recent(asking, s, &s.src.greeting, since, func() (greeting, error) {
		p, err := ask.Any(asking, s.src.cl)
		return greeting{p.Cluster, s.now()}, err
	})
	if id, want := g.cluster, s.o.SourceID(); err == nil && want != "" && want != id {
		err = fmt.Errorf("source.bootstrap leads to cluster %s, but the mirrored one is %s: no group offsets are taken from it", id, want)
	}
	if ctx.Err() == nil { // an interrupted request says nothing about the source
		s.contact.down = err != nil
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	s.contact.greeted = g.at
	return nil
}

func (s *Sync) listOn(ctx context.Context, c *cluster, limit time.Duration, since time.Time) (listed, error) {
	ctx, cancel := transit.WithTimeout(ctx, limit, c.cl)
	defer cancel()
	return recent(ctx, s, &c.groups, since, func() (listed, error) {
		groups, missing, err := c.list(ctx, limit)
		if c == s.dst {
			s.withoutSeats(groups)
		}
		return listed{listing{groups, s.now(), missing == nil}, missing}, err
	})
}

func (s *Sync) listHere(ctx context.Context) error { return s.listHereSince(ctx, time.Time{}) }

// listHereSince never goes back to a listing that was asked for before the present one arrived.
func (s *Sync) listHereSince(ctx context.Context, since time.Time) error {
	if !since.IsZero() && since.Before(s.here.at) {
		since = s.here.at
	}
	l, err := s.listOn(ctx, s.dst, askLimit, since)
	if ctx.Err() == nil {
		s.mu.Lock()
		s.health.blind = err != nil
		s.mu.Unlock()
	}
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if l.missing != nil && ctx.Err() == nil {
		s.log.Warn("not every broker of the destination lists its groups", "err", l.missing)
	}
	s.here = l.listing
	return nil
}

// watchListed adds the source's groups to the schedule and returns the new ones.
// A group that is missing stays until a read tells whether it was deleted or is
// hidden from the user.
func (s *Sync) watchListed(l listed, err error) (added []string, _ error) {
	groups, missing := l.groups, l.missing
	s.plan.whole = missing == nil && err == nil
	if err != nil {
		return nil, fmt.Errorf("source: %w", err)
	}
	if missing != nil {
		s.log.Warn("not every broker of the source lists its groups", "err", missing)
	}
	s.plan.listing = l.listing
	for name, l := range groups {
		if s.plan.watched[name] == nil {
			if !s.o.Match(name) {
				continue
			}
			added = append(added, name)
		}
		s.plan.watch(name).share = l.share
	}
	s.plan.sort()
	return added, nil
}

// readDue reads the offsets of the source's groups that are due, or of all if whole is set. A group is due for one of three reasons.
// It is hinted if the feed, which follows the source's offsets topic, has shown a commit. It is polled in turn where the feed can't
// tell. And the sweep reads all groups once in each interval, some in each call.
func (s *Sync) readDue(ctx context.Context, x pass, whole bool) error {
	now := s.now()
	p := &s.plan
	if whole || s.contact.down || now.Sub(s.contact.greeted) >= time.Second {
		if err := s.greet(ctx, askLimit, s.acceptedSince(whole || s.contact.down, time.Second)); err != nil {
			return err
		}
	}
	fed := s.feed.live.Load()
	p.again = s.feed.gap.Swap(false) || p.again
	// The next sweep begins only when the last one has no group left. It doesn't wait for the interval if commits may have been
	// missed (again).
	sweepDue := p.again || now.Sub(p.began) >= s.o.Interval
	begin := whole || (len(p.sweep) == 0 && sweepDue)
	picked := map[string]bool{} // true for the sweep's groups
	if begin || (!fed && p.stale(now)) {
		// A sweep needs a fresh list of the groups. Without the feed, only such a list shows new groups between two sweeps, so it is
		// renewed whenever it is stale.
		added, err := s.watchListed(s.listOn(ctx, s.src, askLimit, s.acceptedSince(whole, time.Nanosecond)))
		if err != nil {
			return err
		}
		p.listed = now
		if begin {
			p.sweep = p.names
			p.began = now
			p.cycle = s.cycles
			p.seeks = p.again
			p.again = false
			s.src.forgetVersions()
			s.dst.forgetVersions()
		} else {
			p.sweep = append(added, p.sweep...)
			p.seeks = p.seeks || len(added) > 0
		}
	}
	if !s.recallDue.IsZero() && !now.Before(s.recallDue) { // after the listing, which says what kind each group is
		s.recall(ctx, x, askLimit)
	}
	s.checkRights(ctx)
	for _, name := range p.poll(now, fed) {
		picked[name] = false
	}
	if fed {
		s.askFeedEnds(ctx)
	}
	known := s.pickHinted(picked)
	if !fed || whole {
		known = earlier(s.contact.greeted, p.listed)
	}
	rest, budget := p.sweep, sweepBudget
	if whole {
		budget = math.MaxInt
	}
	p.slice(picked, budget)
	answered := s.read(ctx, picked, x, readLimit)
	if ctx.Err() != nil {
		p.sweep = rest
		return ctx.Err()
	}
	p.seeks = p.seeks && len(p.sweep) > 0
	if len(p.sweep) == 0 && p.done != p.cycle {
		p.done = p.cycle
		s.swept(p.began)
	}
	// contact.heard tells the verdict that all earlier commits have been read. So it advances to known only if none can be missing.
	known = earlier(known, p.lastLap)
	switch {
	case !answered || !p.whole:
		// A coordinator has not responded, or a broker has not listed its groups.
	case p.misses() || s.feed.gap.Load():
		// There may be commits that only a sweep will find.
	case known.After(s.contact.heard):
		s.contact.heard = known
	}
	return nil
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// pickHinted adds as many hinted groups to picked as one cycle reads, and begins with those that have waited longest. It
// returns the time before which the feed has no unread commit of any other group.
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

func (s *Sync) swept(began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.health.swept = s.now()
	s.met.cycle.Set(s.now().Sub(began).Seconds())
}

// read reads groups from the source and hands their new offsets to the gate. It
// touches those that picked maps to true, and reports whether every coordinator
// answered.
func (s *Sync) read(ctx context.Context, picked map[string]bool, x pass, limit time.Duration) (answered bool) {
	var names, shares []string
	for _, name := range slices.Sorted(maps.Keys(picked)) {
		if s.plan.watch(name).share {
			shares = append(shares, name)
		} else {
			names = append(names, name)
		}
	}
	if len(s.plan.names) != len(s.plan.watched) {
		s.plan.sort()
	}
	s.busy.Store(len(s.plan.names) > 0)
	answered = true
	take := func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		touch, asked := picked[name]
		failed := err != nil && sourceReason(err) == NoAnswer
		answered = answered && !failed
		if !asked || ctx.Err() != nil {
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.plan.watch(name).failed = failed
		s.take(name, ts, err, x)
		s.checkHint(name)
		if g := s.groups[name]; g != nil && touch {
			s.touch(g)
		}
	}
	rctx, cancel := transit.WithTimeout(ctx, limit, s.src.cl)
	defer cancel()
	s.readDecided(ctx, rctx, names, x, take)
	s.src.shareOffsets(rctx, shares, s.mirroredEnd, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		assumed := s.fillStarts(rctx, name, ts, x)
		take(name, ts, err)
		s.mu.Lock()
		defer s.mu.Unlock()
		if g := s.groups[name]; g != nil && len(assumed) > 0 {
			maps.Copy(g.shares().assumed, assumed)
		}
	})
	return answered
}

// take takes in the source's answer about one group. mu is held.
func (s *Sync) take(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error, x pass) {
	now := s.now()
	w := s.plan.watch(name)
	g := s.group(name)
	if g.share != w.share { // another kind of group has taken the name
		*g = group{name: name, share: w.share}
	}
	if err != nil {
		g.mark(sourceReason(err), err, now)
		return
	}
	if g.reason != 0 {
		g.mark(0, nil, now)
	}
	if _, listed := s.plan.groups[name]; !listed && len(ts) == 0 && len(g.entries) == 0 {
		delete(s.plan.watched, name) // it was deleted or has expired, and the destination has followed
		delete(s.groups, name)
		return
	}
	w.offsets = 0
	for i := range ts {
		w.offsets += len(ts[i].Partitions)
	}
	if g.merge(ts, s.find, x.follows, s.cycles, s.plan.done, now) {
		w.changed = now
	}
	if len(g.entries) == 0 {
		delete(s.groups, name) // it reads none of this instance's partitions
		return
	}
	s.gate.hold(g, x, now)
}
