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

// sourceLedgerTries is how many times Lockstep tries to read the source's ledger after a failback. That ledger lists the group offsets that
// Lockstep had copied in the opposite direction. If all tries fail, the destination's offsets count as clients' own commits, which Lockstep
// neither lowers nor deletes.
const sourceLedgerTries = 3

// loadCopiesPause is the time before a failed loadCopies is tried again.
const loadCopiesPause = 5 * time.Second

// setCopy sets whether the group's offset on the destination counts as copied by Lockstep, as opposed to committed by a client. Only a
// copied offset is lowered or deleted when that happens on the source.
func (e *offsetEntry) setCopy(isCopy bool) {
	if e.isCopy != isCopy {
		e.part.copiesUnsaved = true
		e.part.markActive()
	}
	e.isCopy = isCopy
	e.clientCommitted = e.clientCommitted && !isCopy
}

// loadCopies reads from the ledger which group offsets Lockstep has copied, for the partitions that are new to this process. It also
// schedules a read of those groups from the source. A group that was deleted there is missing from ListGroups, so its deletion would
// otherwise go unnoticed.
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
		// The partition may have been failed back. In that case, the source's ledger lists the groups whose offsets Lockstep had copied in
		// the opposite direction. Lockstep may overwrite those groups' offsets on the destination too, so both lists are loaded.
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
		// The ledger stores only hashes of the groups' names. Finding the name for each hash needs a ListGroups response from every broker.
		s.markCopies(noted)
	default:
		s.loadCopiesDue = s.now().Add(loadCopiesPause)
	}
}

// markCopies marks group offsets as copied by Lockstep, according to the given lists from the ledger. The lists hold only hashes of the
// groups' names, so markCopies looks for the names among the destination's groups.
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

// saveNewCopies is called before Lockstep commits a group's offset on the destination for the first time. It adds the group to the ledger's
// list of the groups whose offsets Lockstep copies. If the commit came first, a crash could leave the group out of that list. The next
// instance would then take the offset for a client's commit, and keep it when the group is deleted on the source. A failover skips this
// step to save time.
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

// keptCopies returns the entries that must stay when a partition's note in the ledger is rewritten. The note lists the groups whose offsets
// Lockstep has copied. After a failover all entries stay, because a failback needs to know which offsets the failover copied. The result is
// nil if the note can't be rewritten yet.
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

// changedCopies returns the ledger notes that must be written now, by partition. Each note lists the groups whose offsets on the
// destination were copied by Lockstep, as opposed to committed by clients. During a failover, failingOver holds its partitions. Otherwise
// failingOver is nil.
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
				// If the source's offset lies below the copy's log start, Lockstep commits the log start instead. The two clusters' offsets
				// then still count as equal, because with either offset the group continues at the log start.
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
			// The partition is STOPPED or about to be. So the failover's id is stored with the list of groups, for a later failback. No id
			// is stored yet if a switch will fail the partition over only after moving the clients; report.Failover is then still nil.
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

// copiesNoteDue reports whether it is time to write a partition's changed note to the ledger. The note lists the groups whose offsets
// Lockstep has copied. During a failover, failingOver holds its partitions. Otherwise failingOver is nil.
func (s *Sync) copiesNoteDue(p *Partition, failingOver partSet) bool {
	switch {
	case failingOver[p]:
		return true // A failback needs to know which group offsets were copied, and may follow right after the failover.
	case failingOver != nil:
		return false // The failover must not wait for other partitions' notes.
	case p.failedOver():
		return true // The partition is STOPPED, so a failback may read the note at any time.
	}
	// While a partition is mirrored, the writes of its note are limited by copiesRate.
	return isMirrored(p) && !s.now().Before(s.copiesDue)
}

// saveCopies updates the ledger's lists of the groups whose offsets Lockstep has copied, as opposed to clients having committed them. The
// lists of the partitions in failingOver are written without delay. A failback may follow at once, and it reads the lists to learn which
// offsets it may overwrite.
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
