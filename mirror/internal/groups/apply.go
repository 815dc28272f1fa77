package groups

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
)

// job is what has to be committed for one group.
type job struct {
	g      *group
	places []int // in g.entries
	list   []groupCommit
}

// apply compares groups with the destination and commits what is not in step,
// with one request for each group.
func (s *Sync) apply(ctx context.Context, names []string, x pass) {
	for ; len(names) > 0 && ctx.Err() == nil; names = names[min(groupsAtOnce, len(names)):] {
		s.applyTo(ctx, names[:min(groupsAtOnce, len(names))], x)
	}
}

// groupsAtOnce bounds the commits that wait to be sent.
const groupsAtOnce = 1000

func (s *Sync) applyTo(ctx context.Context, names []string, x pass) {
	var jobs []job
	names, shares := s.byKind(names)
	s.dst.offsets(ctx, names, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		g := s.groups[name]
		if g == nil {
			g = &group{name: name} // of the destination alone
		}
		if err != nil {
			g.each(x.scope, func(e *entry) { e.mark(commitReason(err), s.now()) })
			g.err = err.Error()
			return
		}
		if j := s.decide(g, ts, x); len(j.list) > 0 {
			jobs = append(jobs, j)
		}
	})
	jobs = append(jobs, s.applyShares(ctx, shares, x)...)
	var g errgroup.Group
	g.SetLimit(groupCommits)
	for _, j := range jobs {
		g.Go(func() error { s.commit(ctx, j); return nil })
	}
	_ = g.Wait()
}

func (g *group) each(scope func(*Part) bool, f func(*entry)) {
	for i := range g.entries {
		if e := &g.entries[i]; scope(e.part) {
			f(e)
		}
	}
}

// decide compares a group with what stands on the destination. mu is held.
func (s *Sync) decide(g *group, ts []kmsg.OffsetFetchResponseGroupTopic, x pass) job {
	now := s.now()
	type standing struct {
		Offset
		meta *string
		code int16
	}
	found := make(map[*Part]standing, len(g.entries))
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			if p := s.find(ts[i].Topic, a.Partition); p != nil && x.scope(p) {
				found[p] = standing{Offset{a.Offset, a.LeaderEpoch}, a.Metadata, a.ErrorCode}
			}
		}
	}
	if s.groups[g.name] == nil {
		for p := range found {
			g.entries = append(g.entries, newEntry(p, s.cycles, now))
		}
	}
	j := job{g: g}
	for i := range g.entries {
		e := &g.entries[i]
		p := e.part
		if !x.scope(p) {
			continue
		}
		at, ok := found[p]
		switch {
		case !ok:
			at.Offset = noOffset
		case at.code != 0:
			e.mark(DeniedHere, now)
			continue
		}
		e.dst, e.compared = at.Offset, true
		d := s.decideEntry(g, e, x.force)
		text := e.text
		if text == nil && e.meta == metaHash(at.meta) {
			text = at.meta
		}
		if d.Reason == Synced && !d.Commit && !g.share && !p.bounds.Local { // offsets of share groups don't expire
			stale := e.ours && now.Unix()-e.written >= int64(groupRewrite/time.Second)
			if metaHash(at.meta) != e.meta && e.text != nil || stale {
				d.Commit = true
			}
		}
		if !d.Commit {
			e.looked = s.cycles
			e.mark(d.Reason, now)
			if d.Reason == Synced {
				e.inStep(now, d.To)
			}
			continue
		}
		e.text = text
		if s.here.groups[g.name].active {
			e.mark(Active, now)
			continue
		}
		j.places = append(j.places, i)
		j.list = append(j.list, groupCommit{p.Key, d.To, text})
	}
	return j
}

// decideEntry decides about an offset by what was last seen on both sides.
func (s *Sync) decideEntry(g *group, e *entry, force bool) Decision {
	p := e.part
	var before *syncedOffset
	if e.ours {
		before = &e.last
	}
	cut := p.Cut(e.looked, e.dst)
	if g.share {
		cut = -1 // its offset was looked up in the log as it is now
	}
	d := Decide(e.src, e.dst, before, &p.bounds, cut)
	if end, ok := s.gate.ends[p.Key]; ok && d.Reason == EpochUnknown && end.epoch >= 0 && e.src.Epoch > end.epoch && e.src.At > end.offset {
		// The source has neither the offset nor the epoch, so waiting would not help.
		d = Decide(Offset{e.src.At, -1}, e.dst, before, &p.bounds, cut)
	}
	if force && p.bounds.Local && d.Reason == Moved && e.dst.At < d.To.At {
		d.Commit, d.Reason = true, Synced
	}
	if g.share && d.Commit {
		d.To.Epoch = -1
		d.Commit = d.To != e.dst
	}
	return d
}

// inStep notes that the destination's commit matches the source's.
func (e *entry) inStep(now time.Time, dst Offset) {
	e.dst, e.ours, e.text = dst, true, nil
	e.last = syncedOffset{e.src, dst}
	e.checked = now.Unix()
	if e.written == 0 {
		e.written = e.checked
	}
	e.mark(Synced, now)
}

// commit writes a job's offsets of the partitions that this instance still owns.
func (s *Sync) commit(ctx context.Context, j job) {
	var list []groupCommit
	var places []int
	for i, c := range j.list {
		if s.o.Mine(c.Key, j.g.entries[j.places[i]].part.stopped) {
			list, places = append(list, c), append(places, j.places[i])
		}
	}
	if len(list) == 0 || ctx.Err() != nil {
		return
	}
	// A commit that was given up could land after the next one, so a stop waits for it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askLimit)
	defer cancel()
	errs := s.send(ctx, j.g, list)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	var failed error
	for i, err := range errs {
		e := &j.g.entries[places[i]]
		if err == nil {
			e.looked = s.cycles
			e.written = now.Unix()
			e.inStep(now, list[i].Offset)
			continue
		}
		r := commitReason(err)
		e.mark(r, now)
		if r != Active {
			failed = err
		}
	}
	s.met.commits.Inc()
	before := j.g.err
	j.g.err = ""
	if failed != nil {
		j.g.err = failed.Error()
		s.met.errors.WithLabelValues(s.met.mirror, errorCode(failed)).Inc()
	}
	if failed != nil && j.g.err != before {
		s.log.Warn("group offsets not committed on the destination", "group", j.g.name, "reason", commitReason(failed), "err", failed)
	}
}
