package groups

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// For each partition, a note in the ledger lists the groups whose offsets Lockstep has copied from the source. Suppose that a group is
// rewound or deleted on the source while the instance is down. With the note, the instance can still apply that change afterwards. The note
// also keeps the instance from changing offsets that clients have committed on the destination.

// copiesRate limits the bytes per second that are written to the ledger to list which group offsets Lockstep has copied.
const copiesRate = 100 << 10

// sourceLedgerTries is how often Lockstep tries to read the list of copied offsets from the source's ledger. If all tries fail, the
// destination's offsets are treated as if clients had committed them.
const sourceLedgerTries = 3

// loadCopiesPause is the time before a failed loadCopies is tried again.
const loadCopiesPause = 5 * time.Second

// setCopy sets whether the destination's offset counts as Lockstep's copy, which follows every change on the source.
func (e *offsetEntry) setCopy(isCopy bool) {
	if e.isCopy != isCopy {
		e.part.copiesUnsaved = true
		e.part.markActive()
	}
	e.isCopy = isCopy
	e.clientCommitted = e.clientCommitted && !isCopy
}

// loadCopies reads from the ledger which offsets Lockstep has copied, for the partitions that are new to this process. It adds the groups
// of those offsets to the read schedule, because the source may no longer list the groups.
func (s *Sync) loadCopies(ctx context.Context, x syncPass, limit time.Duration) {
	s.loadCopiesDue = time.Time{}
	var sourceNotes ledger.Notes
	var sourceErr error
	sourceRead := false
	noted := map[*Partition][]*groupreport.Copies{}
	for p := range s.parts {
		if p.copiesLoaded || p.bounds.FailedOver || !x.scope(p) {
			continue
		}

		own := groupreport.ReadCopies(s.o.Notes, p.Topic, p.Partition)
		all := []*groupreport.Copies{own}
		// Before a failback, offsets were copied in the opposite direction, and the source's ledger lists them. Their originals on the
		// destination now count as Lockstep's copies.
		if (own == nil || own.Failover != nil) && s.o.SourceNotes != nil {
			if !sourceRead {
				reqCtx, cancel := context.WithTimeout(ctx, limit)
				sourceNotes, sourceErr = s.o.SourceNotes(reqCtx)
				cancel()
				if sourceErr == nil {
					s.sourceLedgerFailures = 0
				} else if ctx.Err() == nil {
					s.sourceLedgerFailures++
				}
			}
			sourceRead = true
			if sourceErr != nil && s.sourceLedgerFailures < sourceLedgerTries {
				s.loadCopiesDue = s.now().Add(loadCopiesPause)
				continue
			}
			if sourceErr == nil && sourceNotes != nil {
				all = append(all, groupreport.ReadCopies(sourceNotes, p.Topic, p.Partition))
			}
		}

		p.copies = own
		all = slices.DeleteFunc(all, func(c *groupreport.Copies) bool { return c == nil })
		if len(all) > 0 {
			noted[p] = all
		} else {
			p.copiesLoaded = true
		}
	}

	switch {
	case len(noted) == 0:
	case s.listDestination(ctx) == nil && s.dstGroups.whole:
		// The notes hold only hashes of the groups' names. So finding all listed groups needs a ListGroups response from every broker.
		s.markCopies(noted)
	default:
		s.loadCopiesDue = s.now().Add(loadCopiesPause)
	}
}

// markCopies marks the offsets that the given ledger notes list as Lockstep's copies. The notes hold only hashes, so markCopies finds the
// groups' names in the destination's list of groups. s.plan.watched holds the groups that are known on the source.
func (s *Sync) markCopies(noted map[*Partition][]*groupreport.Copies) {
	names := map[groupreport.Hash]string{}
	for name, l := range s.dstGroups.groups {
		switch w := s.plan.watched[name]; {
		case w == nil && s.o.Match(name):
			// The mirror selects the group, although the source may no longer list it.
			names[groupreport.HashOf(name)] = name
		case w != nil && w.share == l.share:
			// The groups on the two clusters are of the same kind. If only one of them is a share group, they merely have the same name.
			names[groupreport.HashOf(name)] = name
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	adopted := map[string]bool{}
	for _, p := range slices.SortedFunc(maps.Keys(noted), func(a, b *Partition) int { return cmp.Compare(a.id, b.id) }) {
		p.copiesLoaded = true
		p.hadCopies = true
		p.copiesUnsaved = true
		p.markActive()
		for _, c := range noted[p] {
			for h := range c.All() {
				if name, ok := names[h]; ok {
					g := s.group(name)
					g.share = s.dstGroups.groups[name].share
					s.plan.getOrAdd(name).share = g.share
					e := g.add(p, s.cycles, s.now())
					e.isCopy = true
					e.compared = false
					adopted[name] = true
				}
			}
		}
	}
	s.plan.sort()
	s.plan.sweep = slices.Concat(slices.Sorted(maps.Keys(adopted)), s.plan.sweep)
}

// saveNewCopies stores in the ledger that Lockstep has copied some offsets, before those offsets are committed for the first time. In the
// opposite order, a crash could leave a committed offset unlisted. The next instance to mirror the partition would treat that offset as a
// client's, and keep it when the group is deleted on the source. A failover skips this step to save time.
func (s *Sync) saveNewCopies(ctx context.Context, jobs []commitJob) {
	fresh := false
	s.mu.Lock()
	for _, j := range jobs {
		for _, i := range j.commitIndexes {
			if e := &j.g.entries[i]; e.dst.At < 0 && isMirrored(e.part) && !e.part.lastSyncDone {
				e.setCopy(true)
				fresh = fresh || e.part.copiesUnsaved
			}
		}
	}
	s.mu.Unlock()
	if fresh {
		s.saveCopies(ctx, nil)
	}
}

// keptCopies returns the part of the ledger's list of a partition's copied offsets that the next version of the list must keep. It returns
// nil if the next version can't be written yet. After a failover, the list keeps all entries, because a failback needs to know which
// offsets the failover copied. The list then only gains the offsets that are written later.
func (s *Sync) keptCopies(p *Partition) map[groupreport.Hash]int64 {
	if p.failedOver() {
		p.copies = groupreport.ReadCopies(s.o.Notes, p.Topic, p.Partition)
		if kept, sameFailover := p.copies.AllAtFailover(p.bounds.Log); sameFailover || !p.copiesLoaded {
			return kept
		}
	}
	if !p.copiesLoaded {
		return nil
	}
	return map[groupreport.Hash]int64{}
}

// changedCopies returns, for each partition, the new list of copied offsets that must be written to the ledger now. failingOver holds the
// partitions that are being failed over, and is nil at other times.
func (s *Sync) changedCopies(failingOver partSet) map[*Partition]*groupreport.Copies {
	groups := map[*Partition]map[groupreport.Hash]int64{}
	for _, p := range s.activeParts() {
		// A drill's stand-in topic needs no note.
		if s.copiesNoteDue(p, failingOver) && p.copiesUnsaved && !ledger.IsDrillTopic(p.Topic) {
			if kept := s.keptCopies(p); kept != nil {
				groups[p] = kept
			}
		}
	}
	if len(groups) == 0 {
		return nil
	}

	for name, g := range s.groups {
		h := groupreport.HashOf(name)
		for i := range g.entries {
			e := &g.entries[i]
			if _, kept := groups[e.part][h]; e.isCopy && groups[e.part] != nil && !kept {
				// The source's offset was raised to the copy's log start. That counts as equal, because with either offset the group
				// continues at the log start.
				raised := e.read.At < e.dst.At && e.dst.At <= e.part.bounds.Start
				groups[e.part][h] = -1
				if e.dst.At == e.read.At || raised {
					groups[e.part][h] = e.read.At
				}
			}
		}
	}

	changed := map[*Partition]*groupreport.Copies{}
	for p, of := range groups {
		var failover *groupreport.FailoverID
		if p.failedOver() || (failingOver[p] && p.report.Failover != nil) {
			// The partition is STOPPED or about to be, so the note identifies that failover, for a later failback. In a switch,
			// report.Failover is still nil for a fully copied partition that fails over only after the clients have moved.
			failover = groupreport.FailoverOf(p.bounds.Log)
		}
		c := groupreport.NewCopies(of, failover)
		// p.copies is the list of copied offsets that the ledger has now. An empty list is written only to replace an earlier list: either
		// p.copies, or a list that was loaded from one of the clusters' ledgers (hadCopies).
		needless := p.copies == nil && len(of) == 0 && !p.hadCopies
		if reflect.DeepEqual(c, p.copies) || needless {
			p.copiesUnsaved = false
			continue
		}
		if s.stillOwns(p) {
			changed[p] = c
		}
	}
	return changed
}

// copiesNoteDue reports whether a change to a partition's list of copied offsets should be written to the ledger now. failingOver holds the
// partitions that are being failed over, and is nil at other times.
func (s *Sync) copiesNoteDue(p *Partition, failingOver partSet) bool {
	switch {
	case failingOver[p]:
		return true // A failback may read the note right after the failover.
	case failingOver != nil:
		return false // The failover must not wait for other partitions' notes.
	case p.failedOver():
		return true // The partition is STOPPED, so a failback may read the note at any time.
	}
	// While a partition is mirrored, the writes of its note are limited by copiesRate.
	return isMirrored(p) && !s.now().Before(s.copiesDue)
}

// saveCopies writes the changed lists of copied offsets to the ledger. The lists of the partitions in failingOver are written without
// delay, because a failback may read them right after the failover.
func (s *Sync) saveCopies(ctx context.Context, failingOver partSet) {
	var notes []*ledger.Note
	saved := s.changedCopies(failingOver)
	size := 0
	for p, c := range saved {
		note := groupreport.CopiesNote.New(ledger.PartitionKey(p.Topic, p.Partition), *c)
		notes = append(notes, note)
		size += len(note.Value)
	}
	if len(notes) == 0 {
		return
	}
	s.copiesDue = s.now().Add(time.Duration(size/copiesRate) * time.Second)
	if err := s.putNotes(ctx, notes...); err != nil {
		if ctx.Err() == nil {
			s.log.Warn("the ledger does not say yet which groups' offsets are copies", "err", err)
			s.copiesDue = s.now().Add(requestTimeout)
		}
		return
	}
	for p, c := range saved {
		p.copies = c
		p.copiesUnsaved = false
	}
}
