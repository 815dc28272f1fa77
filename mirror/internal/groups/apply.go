package groups

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
)

// commitJob lists the offsets of one group that must be committed or deleted on the destination. It is the result of comparing the group's
// offsets on the two clusters.
type commitJob struct {
	g             *groupState
	commitIndexes []int // for each of commits, its index in g.entries
	commits       []partitionCommit
	deleteIndexes []int // the indexes in g.entries of the offsets to delete
}

// apply compares the named groups' offsets with the destination's, and commits the offsets that are not in sync. It sends one commit
// request for each group.
func (s *Sync) apply(ctx context.Context, names []string, x syncPass) {
	for ; len(names) > 0 && ctx.Err() == nil; names = names[min(groupsAtOnce, len(names)):] {
		s.applyBatch(ctx, names[:min(groupsAtOnce, len(names))], x)
	}
}

// groupsAtOnce is the most groups that are handled in one batch. It limits how many commits wait to be sent.
const groupsAtOnce = 1000

func (s *Sync) applyBatch(ctx context.Context, names []string, x syncPass) {
	var jobs []commitJob
	defer s.classifyGroups(names, x)
	names, shares := s.splitByKind(names)
	// The timeout ensures that one coordinator that hangs leaves time to commit the groups of the other coordinators.
	reading, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	s.dst.fetchOffsets(reading, names, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		g := s.groups[name]
		if g == nil {
			g = &groupState{name: name} // The group exists only on the destination.
		}
		if err != nil {
			g.each(x.scope, func(e *offsetEntry) {
				e.setReason(commitReason(err), s.now())
				e.dstReadFailed = e.dstReadFailed || ctx.Err() == nil
			})
			g.err = err.Error()
			return
		}
		if j := s.decide(g, ts, x); len(j.commits)+len(j.deleteIndexes) > 0 {
			jobs = append(jobs, j)
		}
	})
	jobs = append(jobs, s.applyShares(ctx, shares, x)...)

	s.preventMassDeletion(ctx, jobs)
	s.saveNewCopies(ctx, jobs)

	if s.writing.Acquire(ctx) != nil {
		return
	}
	defer s.writing.Release()
	var g errgroup.Group
	g.SetLimit(parallelCommits)
	for _, j := range s.withoutMovedGroups(jobs) {
		g.Go(func() error {
			s.commit(ctx, j, x)
			s.deleteOffsets(ctx, j, x)
			return nil
		})
	}
	_ = g.Wait()
}

// classifyGroups runs after groups were compared with the destination. It adds the groups that need another comparison to s.toCompare. It
// adds the groups that would skip records after a failover to s.ahead.
func (s *Sync) classifyGroups(names []string, x syncPass) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		g := s.groups[name]
		if g == nil {
			continue
		}
		g.each(x.scope, func(e *offsetEntry) {
			if e.skips > 0 {
				s.ahead[name] = true
			}
			switch e.reason {
			case Synced, ClientCommitted, NoSourceOffset, InvalidOffset:
				// The offset is copied, or a client's commit on the destination takes precedence, or the source has no valid offset. So
				// nothing is left to write until the offset changes on either cluster.
			default:
				if !e.part.lastSyncDone {
					s.toCompare[name] = true
				}
			}
		})
		s.forgetGone(g)
	}
}

func (g *groupState) each(scope func(*Partition) bool, f func(*offsetEntry)) {
	for i := range g.entries {
		if e := &g.entries[i]; scope(e.part) {
			f(e)
		}
	}
}

// decide compares a group's offsets from the source with its offsets on the destination, which are in ts. It returns what must be committed
// and deleted. The caller must hold mu.
//
// An offset that a client may have committed on the destination is treated differently from one that Lockstep has copied (isCopy). Only a
// copied offset follows a rewind or a deletion on the source.
func (s *Sync) decide(g *groupState, ts []kmsg.OffsetFetchResponseGroupTopic, x syncPass) commitJob {
	now := s.now()
	type fetchedOffset struct {
		Offset
		meta *string
		code int16
	}
	found := make(map[*Partition]fetchedOffset, len(g.entries))
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			if p := s.find(ts[i].Topic, a.Partition); p != nil && x.scope(p) {
				found[p] = fetchedOffset{Offset{a.Offset, a.LeaderEpoch}, a.Metadata, a.ErrorCode}
			}
		}
	}

	if s.groups[g.name] == nil {
		for p := range found {
			g.entries = append(g.entries, newEntry(p, s.cycles, now))
		}
	}

	g.members = s.dstGroups.groups[g.name].active
	clientCommitted := false // whether a client has committed one of the group's offsets on the destination
	g.each(x.scope, func(e *offsetEntry) {
		at, ok := found[e.part]
		if !ok {
			at.Offset = noOffset
		}
		e.dstReadFailed = at.code != 0
		if !e.dstReadFailed {
			e.updateDestination(at.Offset, g.members)
			// A client has committed this offset on the destination, so it is not Lockstep's copy.
			committedByClient := !e.isCopy && e.dst.At >= 0 && e.dst.At != e.src.At
			clientCommitted = clientCommitted || committedByClient
		}
	})

	j := commitJob{g: g}
	for i := range g.entries {
		e := &g.entries[i]
		p, at := e.part, found[e.part]
		if !x.scope(p) {
			continue
		}
		if at.code != 0 {
			e.setReason(DestinationDenied, now)
			continue
		}

		goneOnSource := e.src.At == -1 && !e.sourceUnknown() // An offset that is merely not known yet doesn't count as deleted.
		usedByClients := clientCommitted || g.members
		if goneOnSource && (usedByClients || e.dst.At < 0) {
			// The source has deleted the offset, but nothing is deleted on the destination. Either clients use the group on the
			// destination, and then the group keeps all its offsets, or the destination has no such offset.
			e.setCopy(false)
		}

		d := s.decideEntry(g, e, x)
		// Skipped records are counted only until the failover. Afterwards, clients are meant to commit on the destination.
		if !p.bounds.FailedOver {
			e.skips = 0
			blockedByMembers := d.Reason == HasMembers && e.src.At >= 0
			if d.Reason == ClientCommitted || blockedByMembers {
				// The destination's offset stays, because a client has committed it, or because the group's members on the destination
				// prevent a commit. If that offset is above the source's, the group would skip records after a failover, and status must
				// warn of that.
				e.skips = p.bounds.skips(e.src, e.dst)
			}
		}

		text := e.text
		if text == nil && e.meta == metaHash(at.meta) {
			text = at.meta
		}

		// An offset that matches the source's is committed again in two cases: its metadata differs, or the brokers might soon let it
		// expire. This is skipped for share groups, whose offsets don't expire. It is also skipped after a failover and while the group has
		// members on the destination, because the clients then commit by themselves.
		inSync := d.Reason == Synced && !d.Commit
		rewritable := !g.share && !p.bounds.FailedOver && !g.members
		if inSync && rewritable {
			// wasSynced is set if Lockstep has written the offset or has found it equal to the source's. written is the time of that.
			mayExpire := e.wasSynced && now.Unix()-e.written >= int64(rewriteAfter/time.Second)
			metadataDiffers := metaHash(at.meta) != e.meta && e.text != nil
			d.Commit = metadataDiffers || mayExpire
		}

		switch {
		case !d.Commit:
			e.comparedCycle = s.cycles
			if d.Reason == Synced {
				e.markSynced(now, d.To)
			}
			if g.members && !p.lastSyncDone {
				d.Reason = HasMembers
			}
			e.setReason(d.Reason, now)
		case d.Reason == HasMembers:
			// The destination's coordinator would refuse the commit while the group has members.
			e.text = text
			e.setReason(HasMembers, now)
		case d.To.At < 0:
			j.deleteIndexes = append(j.deleteIndexes, i) // A negative target offset means that the offset is to be deleted.
		default:
			e.text = text
			j.commitIndexes = append(j.commitIndexes, i)
			j.commits = append(j.commits, partitionCommit{p.Key, d.To, text})
		}
	}
	return j
}

// decideEntry decides what to do with one offset, based on the values that were last read from the two clusters.
func (s *Sync) decideEntry(g *groupState, e *offsetEntry, x syncPass) Decision {
	if g.isAssumed(e) {
		if d, ok := decideAssumed(e); ok {
			return d
		}
	}

	p := e.part
	facts := e.facts(g.members, x.Overrides)
	copyable := e.src.At >= 0 && !g.members // The source has an offset, and no member on the destination prevents a commit.
	lastSyncOfSwitch := x.fenced
	if lastSyncOfSwitch && copyable && p.copies.Has(g.name) {
		// The ledger lists the destination's offset as copied by Lockstep, so the switch's gates have assumed that it will be overwritten.
		// Setting OriginSource lets Decide overwrite the offset even if it is above the source's. If a higher offset stayed, the group
		// would skip records.
		facts.Origin = OriginSource
	}
	truncation := p.LowestTruncation(e.comparedCycle, e.dst)
	if g.share {
		// A share group's offset has just been converted from the broker's numbering to the clients' numbering. That conversion already
		// takes any truncation into account.
		truncation = -1
	}
	d := Decide(e.src, e.dst, facts, &p.bounds, truncation)

	end, endKnown := s.barrier.ends[p.Key] // the source's high watermark and its leader epoch, if the source has returned them
	beyondSourceEnd := end.epoch >= 0 && e.src.Epoch > end.epoch && e.src.At > end.offset
	if endKnown && d.Reason == EpochUnknown && beyondSourceEnd {
		// A commit normally waits until its leader epoch is mirrored (EpochUnknown). But the source's log has neither this offset nor
		// this epoch, so the wait might never end. The commit is treated as one without an epoch.
		d = Decide(Offset{e.src.At, -1}, e.dst, facts, &p.bounds, truncation)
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

// markSynced remembers that the destination's offset, dst, now matches the source's commit.
func (e *offsetEntry) markSynced(now time.Time, dst Offset) {
	e.dst = dst
	e.wasSynced = true
	e.text = nil
	e.skips = 0
	e.last = syncedPair{e.src, dst}
	e.synced = now.Unix()
	if e.src.At >= 0 {
		e.setCopy(true)
	}
	if e.written == 0 {
		e.written = now.Unix()
	}
}

// stillOwns reports whether this instance still mirrors the partition, and has done so without interruption since it allocated the struct
// p.
func (s *Sync) stillOwns(p *Partition) bool {
	return s.o.Owns(p.Key, p.bounds.TopicID, p.lastSyncDone) && s.ownershipSeq(p.Key) == p.ownershipSeq
}

func (s *Sync) mayWrite(p *Partition) bool {
	return s.stillOwns(p) && (s.o.SwitchDecided == nil || !s.o.SwitchDecided(p.Key))
}

// commit commits the group offsets in j on the destination. It skips a partition if this instance no longer mirrors it, or if a switch has
// already decided to move the partition's clients.
func (s *Sync) commit(ctx context.Context, j commitJob, x syncPass) {
	var list []partitionCommit
	var indexes []int
	for i, c := range j.commits {
		if s.mayWrite(j.g.entries[j.commitIndexes[i]].part) {
			list = append(list, c)
			indexes = append(indexes, j.commitIndexes[i])
		}
	}
	if len(list) == 0 || ctx.Err() != nil {
		return
	}
	// A failover cancels ctx, but it must wait for this commit to finish. An abandoned commit could reach the broker after a later commit,
	// and overwrite it. So the commit ignores the cancellation.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()

	errs := s.sendCommit(ctx, j.g, list, x)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	var failed error
	for i, err := range errs {
		e := &j.g.entries[indexes[i]]
		if err == nil {
			e.comparedCycle = s.cycles
			e.written = now.Unix()
			e.markSynced(now, list[i].Offset)
			e.setReason(Synced, now)
			continue
		}
		r := commitReason(err)
		e.setReason(r, now)
		if r != HasMembers && !errors.Is(err, errSeating) {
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
	// A copy that has just been deleted or created is unknown for a moment. If that lasts, the verdict reports the offset.
	news := j.g.err != before && !errors.Is(failed, kerr.UnknownTopicOrPartition)
	if failed != nil && news {
		s.log.Warn("group offsets not committed on the destination", "group", j.g.name, "reason", commitReason(failed), "err", failed)
	}
}
