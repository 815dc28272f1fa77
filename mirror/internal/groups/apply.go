package groups

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
)

// job is what has to be committed for one group.
type job struct {
	g      *group
	places []int // in g.entries
	list   []groupCommit
	gone   []int // the places of the offsets to delete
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
	defer s.settle(names, x)
	names, shares := s.byKind(names)
	// A coordinator that hangs must leave time for the other coordinators' groups.
	reading, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	s.dst.offsets(reading, names, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		g := s.groups[name]
		if g == nil {
			g = &group{name: name} // of the destination alone
		}
		if err != nil {
			g.each(x.scope, func(e *entry) {
				e.mark(commitReason(err), s.now())
				e.unsure = e.unsure || ctx.Err() == nil
			})
			g.err = err.Error()
			return
		}
		if j := s.decide(g, ts, x); len(j.list)+len(j.gone) > 0 {
			jobs = append(jobs, j)
		}
	})
	jobs = append(jobs, s.applyShares(ctx, shares, x)...)

	s.spare(ctx, jobs)
	s.announce(ctx, jobs)

	if s.writing.Take(ctx) != nil {
		return
	}
	defer s.writing.End()
	var g errgroup.Group
	g.SetLimit(groupCommits)
	for _, j := range s.staying(jobs) {
		g.Go(func() error {
			s.commit(ctx, j, x)
			s.remove(ctx, j, x)
			return nil
		})
	}
	_ = g.Wait()
}

// settle sorts groups after a comparison with the destination. Those that need another one go into s.open, and those that would skip
// records after a failover go into s.ahead.
func (s *Sync) settle(names []string, x pass) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		g := s.groups[name]
		if g == nil {
			continue
		}
		g.each(x.scope, func(e *entry) {
			if e.skips > 0 {
				s.ahead[name] = true
			}
			switch e.reason {
			case Synced, Moved, Null, Garbled:
				// The offset is copied, or a client's commit here stays (Moved), or the source has none (Null) or an invalid one (Garbled).
				// So nothing is left to write until the offset changes on either cluster.
			default:
				if !e.part.stopped {
					s.open[name] = true
				}
			}
		})
		s.forgetGone(g)
	}
}

func (g *group) each(scope func(*Part) bool, f func(*entry)) {
	for i := range g.entries {
		if e := &g.entries[i]; scope(e.part) {
			f(e)
		}
	}
}

// decide compares a group with its offsets on the destination, ts, and returns what to commit and to delete. mu is held.
//
// An entry is the group's offset of one partition: src on the source and dst here, with At -1 for none. It follows the source while
// dst counts as Lockstep's copy, which may be set back or deleted. claim sets whether it does.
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

	g.members = s.here.groups[g.name].active
	own := false // clients use the group here
	g.each(x.scope, func(e *entry) {
		at, ok := found[e.part]
		if !ok {
			at.Offset = noOffset
		}
		e.unsure = at.code != 0
		if !e.unsure {
			e.see(at.Offset, g.members)
			committedHere := !e.follows && e.dst.At >= 0 && e.dst.At != e.src.At // A client has committed it here, so it is no copy.
			own = own || committedHere
		}
	})

	j := job{g: g}
	for i := range g.entries {
		e := &g.entries[i]
		p, at := e.part, found[e.part]
		if !x.scope(p) {
			continue
		}
		if at.code != 0 {
			e.mark(DeniedHere, now)
			continue
		}

		goneOnSource := e.src.At == -1 && !e.untold() // untold means that the source's offset is just not known yet.
		usedHere := own || g.members
		if goneOnSource && (usedHere || e.dst.At < 0) {
			// The source has deleted the offset, but nothing is deleted here. Either clients use the group here, and then it keeps
			// all its offsets, or the destination has no such offset.
			e.claim(false)
		}

		d := s.decideEntry(g, e, x)
		// Local says that the partition is failed over, so that its clients commit here.
		if !p.bounds.Local {
			e.skips = 0
			blockedByMembers := d.Reason == Active && e.src.At >= 0
			if d.Reason == Moved || blockedByMembers {
				// The offset here stays, because a client has committed it (Moved), or because members here prevent a commit (Active).
				// If it is above the source's, the group would skip records after a failover, and status must warn of that.
				e.skips = p.bounds.skips(e.src, e.dst)
			}
		}

		text := e.text
		if text == nil && e.meta == metaHash(at.meta) {
			text = at.meta
		}

		// An offset that matches the source's is committed again if its metadata differs, or before the brokers let it expire. A share
		// group's offsets don't expire. After a failover, or while the group has members here, the clients commit themselves.
		inStep := d.Reason == Synced && !d.Commit
		rewritable := !g.share && !p.bounds.Local && !g.members
		if inStep && rewritable {
			// ours says that Lockstep has written the offset or has found it matching, and written says when.
			mayExpire := e.ours && now.Unix()-e.written >= int64(groupRewrite/time.Second)
			metadataDiffers := metaHash(at.meta) != e.meta && e.text != nil
			d.Commit = metadataDiffers || mayExpire
		}

		switch {
		case !d.Commit:
			e.looked = s.cycles
			if d.Reason == Synced {
				e.inStep(now, d.To)
			}
			if g.members && !p.stopped {
				d.Reason = Active
			}
			e.mark(d.Reason, now)
		case d.Reason == Active:
			// The coordinator would refuse the commit while the group has members here.
			e.text = text
			e.mark(Active, now)
		case d.To.At < 0:
			j.gone = append(j.gone, i) // To commit no offset is to delete it.
		default:
			e.text = text
			j.places = append(j.places, i)
			j.list = append(j.list, groupCommit{p.Key, d.To, text})
		}
	}
	return j
}

// decideEntry decides about an offset by what was last seen on both sides.
func (s *Sync) decideEntry(g *group, e *entry, x pass) Decision {
	if g.assumes(e) {
		if d, ok := decideAssumed(e); ok {
			return d
		}
	}

	p := e.part
	k := e.known(g.members, x.Order)
	copyable := e.src.At >= 0 && !g.members // The source has an offset, and no member here is in the way of a commit.
	lastSyncOfSwitch := x.fenced
	if lastSyncOfSwitch && copyable && p.copies.Has(g.name) {
		// The ledger lists this offset as a copy, so the checks before the switch have relied on its being overwritten. With the claim
		// Sources it is, even if it is above the source's. Otherwise the group would skip records.
		k.Claim = Sources
	}
	cut := p.Cut(e.looked, e.dst)
	if g.share {
		cut = -1 // its offset was looked up in the log as it is now
	}
	d := Decide(e.src, e.dst, k, &p.bounds, cut)

	end, told := s.gate.ends[p.Key] // the source's high watermark and its leader epoch, if the source has told them
	beyondSourceEnd := end.epoch >= 0 && e.src.Epoch > end.epoch && e.src.At > end.offset
	if told && d.Reason == EpochUnknown && beyondSourceEnd {
		// A commit normally waits until its leader epoch is mirrored (EpochUnknown). But the source's log has neither this offset nor
		// this epoch, so the wait might never end. The commit is treated as one without an epoch.
		d = Decide(Offset{e.src.At, -1}, e.dst, k, &p.bounds, cut)
	}

	if g.share && d.Commit {
		d.To.Epoch = -1
		if d.To == e.dst {
			d.Commit = false
			d.Reason = Synced
		}
	}
	return d
}

// inStep notes that the destination's commit matches the source's.
func (e *entry) inStep(now time.Time, dst Offset) {
	e.dst = dst
	e.ours = true
	e.text = nil
	e.skips = 0
	e.last = syncedOffset{e.src, dst}
	e.synced = now.Unix()
	if e.src.At >= 0 {
		e.claim(true)
	}
	if e.written == 0 {
		e.written = now.Unix()
	}
}

// mine reports whether this instance has owned a partition without a break since p was made.
func (s *Sync) mine(p *Part) bool { return s.o.Mine(p.Key, p.stopped) && s.tenure(p.Key) == p.tenure }

func (s *Sync) mayWrite(p *Part) bool {
	return s.mine(p) && (s.o.Due == nil || !s.o.Due(p.Key))
}

// commit writes a job's offsets of the partitions that this instance still owns.
func (s *Sync) commit(ctx context.Context, j job, x pass) {
	var list []groupCommit
	var places []int
	for i, c := range j.list {
		if s.mayWrite(j.g.entries[j.places[i]].part) {
			list = append(list, c)
			places = append(places, j.places[i])
		}
	}
	if len(list) == 0 || ctx.Err() != nil {
		return
	}
	// A commit that was given up could land after the next one, so a stop waits for it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askLimit)
	defer cancel()

	errs := s.send(ctx, j.g, list, x)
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
			e.mark(Synced, now)
			continue
		}
		r := commitReason(err)
		e.mark(r, now)
		if r != Active && !errors.Is(err, errSeating) {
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
