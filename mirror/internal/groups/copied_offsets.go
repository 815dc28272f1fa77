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

// For each partition a note, which is an entry of the ledger, names the groups whose offsets here are copies of the source's. So a
// process that was away still follows a group that was set back or deleted meanwhile, and leaves clients' own offsets alone.

// copiesRate bounds the bytes a second that these notes add to the ledger.
const copiesRate = 100 << 10

// inheritTries bounds the tries to read the source's ledger. Without it, the offsets here count as clients' own.
const inheritTries = 3

// recallPause is the time between two tries of a recall.
const recallPause = 5 * time.Second

// claim notes whether the source has the last word on an offset.
func (e *entry) claim(sources bool) {
	if e.follows != sources {
		e.part.unsaved = true
		e.part.unsettle()
	}
	e.follows = sources
	e.usedHere = e.usedHere && !sources
}

// recall takes up what the ledger says about the partitions that are new to this process. It watches the groups that it
// names, because the source may no longer list them.
func (s *Sync) recall(ctx context.Context, x pass, limit time.Duration) {
	s.recallDue = time.Time{}
	var theirs ledger.Notes
	var theirErr error
	asked := false
	noted := map[*Part][]*groupreport.Copies{}
	for p := range s.parts {
		if p.recalled || p.bounds.Local || !x.scope(p) {
			continue
		}

		own := groupreport.ReadCopies(s.o.Notes, p.Topic, p.Partition)
		all := []*groupreport.Copies{own}
		// After a failback, the offsets here are the originals of the copies that the other side has made.
		if (own == nil || own.Stop != nil) && s.o.SourceNotes != nil {
			if !asked {
				asking, cancel := context.WithTimeout(ctx, limit)
				theirs, theirErr = s.o.SourceNotes(asking)
				cancel()
				if theirErr == nil {
					s.inheritFailed = 0
				} else if ctx.Err() == nil {
					s.inheritFailed++
				}
			}
			asked = true
			if theirErr != nil && s.inheritFailed < inheritTries {
				s.recallDue = s.now().Add(recallPause)
				continue
			}
			if theirErr == nil && theirs != nil {
				all = append(all, groupreport.ReadCopies(theirs, p.Topic, p.Partition))
			}
		}

		p.copies = own
		all = slices.DeleteFunc(all, func(c *groupreport.Copies) bool { return c == nil })
		if len(all) > 0 {
			noted[p] = all
		} else {
			p.recalled = true
		}
	}

	switch {
	case len(noted) == 0:
	case s.listHere(ctx) == nil && s.here.whole:
		// The notes hold only hashes of the groups' names, so it takes a whole listing to find all those groups.
		s.adopt(noted)
	default:
		s.recallDue = s.now().Add(recallPause)
	}
}

// adopt marks the offsets that the notes name as copies. It finds the groups by their hashes among those of the destination, s.here.
// s.plan.watched has the groups that are known on the source.
func (s *Sync) adopt(noted map[*Part][]*groupreport.Copies) {
	names := map[groupreport.Hash]string{}
	for name, l := range s.here.groups {
		switch w := s.plan.watched[name]; {
		case w == nil && s.o.Match(name):
			// The mirror selects the group, although the source may no longer list it.
			names[groupreport.HashOf(name)] = name
		case w != nil && w.share == l.share:
			// Both are share groups, or neither is. A group of the other kind only has the same name, and is no copy.
			names[groupreport.HashOf(name)] = name
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	adopted := map[string]bool{}
	for _, p := range slices.SortedFunc(maps.Keys(noted), func(a, b *Part) int { return cmp.Compare(a.id, b.id) }) {
		p.recalled = true
		p.inherits = true
		p.unsaved = true
		p.unsettle()
		for _, c := range noted[p] {
			for h := range c.All() {
				if name, ok := names[h]; ok {
					g := s.group(name)
					g.share = s.here.groups[name].share
					s.plan.watch(name).share = g.share
					e := g.add(p, s.cycles, s.now())
					e.follows = true
					e.compared = false
					adopted[name] = true
				}
			}
		}
	}
	s.plan.sort()
	s.plan.sweep = slices.Concat(slices.Sorted(maps.Keys(adopted)), s.plan.sweep)
}

// announce names new copies in the ledger before they are committed. After a crash in between, the next owner would
// take them for clients' own, and keep them when the source's group is deleted. A stop has no time for that.
func (s *Sync) announce(ctx context.Context, jobs []job) {
	fresh := false
	s.mu.Lock()
	for _, j := range jobs {
		for _, i := range j.places {
			if e := &j.g.entries[i]; e.dst.At < 0 && mirrored(e.part) && !e.part.stopped {
				e.claim(true)
				fresh = fresh || e.part.unsaved
			}
		}
	}
	s.mu.Unlock()
	if fresh {
		s.saveCopies(ctx, nil)
	}
}

// keptCopies returns what a partition's next note takes over from the last one, or nil if it can't be written yet. After
// a stop the note only grows, by the offsets that arrive late, because the way back asks what the stop has brought.
func (s *Sync) keptCopies(p *Part) map[groupreport.Hash]int64 {
	if p.local() {
		p.copies = groupreport.ReadCopies(s.o.Notes, p.Topic, p.Partition)
		if kept, stopped := p.copies.AllAtStop(p.bounds.Log); stopped || !p.recalled {
			return kept
		}
	}
	if !p.recalled {
		return nil
	}
	return map[groupreport.Hash]int64{}
}

// changedCopies returns what the notes that are to be written will say. stopping is as for copiesNoteDue.
func (s *Sync) changedCopies(stopping partSet) map[*Part]*groupreport.Copies {
	groups := map[*Part]map[groupreport.Hash]int64{}
	for _, p := range s.unsettled() {
		// unsaved says that the note may be out of date. A drill's stand-in topic needs none.
		if s.copiesNoteDue(p, stopping) && p.unsaved && !ledger.IsDrillTopic(p.Topic) {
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
			if _, kept := groups[e.part][h]; e.follows && groups[e.part] != nil && !kept {
				raised := e.read.At < e.dst.At && e.dst.At <= e.part.bounds.Start // both read from the log start
				groups[e.part][h] = -1
				if e.dst.At == e.read.At || raised {
					groups[e.part][h] = e.read.At
				}
			}
		}
	}

	changed := map[*Part]*groupreport.Copies{}
	for p, of := range groups {
		var stop *groupreport.Stop
		if p.local() || (stopping[p] && p.report.Stop != nil) {
			// The partition is STOPPED (local) or about to be, so the note names that failover, for the failback. In a switch,
			// report.Stop is still nil for a fully copied partition that stops only after the clients have moved.
			stop = groupreport.StopOf(p.bounds.Log)
		}
		c := groupreport.NewCopies(of, stop)
		// p.copies is the note that the ledger has. An empty note is needed only to replace that, or one that was taken up from either
		// cluster's ledger (inherits).
		needless := p.copies == nil && len(of) == 0 && !p.inherits
		if reflect.DeepEqual(c, p.copies) || needless {
			p.unsaved = false
			continue
		}
		if s.mine(p) {
			changed[p] = c
		}
	}
	return changed
}

// copiesNoteDue reports whether a change of a partition's note is to be written now. stopping holds the partitions that are being
// failed over, and is nil at other times.
func (s *Sync) copiesNoteDue(p *Part, stopping partSet) bool {
	switch {
	case stopping[p]:
		return true // A failback may read the note right after the failover.
	case stopping != nil:
		return false // The failover must not wait for other partitions' notes.
	case p.local():
		return true // The partition is STOPPED, so a failback may read the note at any time.
	}
	// While a partition is mirrored, its note keeps to copiesRate.
	return mirrored(p) && !s.now().Before(s.copiesDue)
}

// saveCopies writes the notes that have changed. Those of the stopping partitions can't wait, because a failback may
// read them right after the stop.
func (s *Sync) saveCopies(ctx context.Context, stopping partSet) {
	var notes []*ledger.Note
	saved := s.changedCopies(stopping)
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
			s.copiesDue = s.now().Add(askLimit)
		}
		return
	}
	for p, c := range saved {
		p.copies = c
		p.unsaved = false
	}
}
