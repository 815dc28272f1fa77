package groups

import (
	"context"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// A source that has lost its offsets topic responds as if every group had been deleted. Lockstep normally repeats a deletion on the
// destination, but that would now destroy the only offsets left. So when many groups vanish at once, Lockstep stops treating their offsets
// as its own copies. No instance then deletes them, because only copied offsets are ever deleted. A group's offset is copied again when the
// source has a new commit.

// preventMassDeletion removes the deletions from the jobs if the source has lost many groups at once, or if that can't be checked now.
func (s *Sync) preventMassDeletion(ctx context.Context, jobs []commitJob) {
	if !slices.ContainsFunc(jobs, func(j commitJob) bool { return len(j.deleteIndexes) > 0 }) {
		return
	}
	lost, err := s.lostGroups(ctx)
	if err == nil && len(lost) == 0 {
		return
	}
	if err == nil {
		err = s.saveLoss(ctx, lost)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range jobs {
		j := &jobs[i]
		if err == nil && !lost[j.g.name] {
			continue
		}
		for _, at := range j.deleteIndexes {
			e := &j.g.entries[at]
			if err != nil {
				e.setReason(SourceUnavailable, s.now())
				j.g.err = err.Error()
			} else {
				s.unmarkCopy(e)
			}
		}
		j.deleteIndexes = nil
	}
}

// lostGroups detects that the source has lost many groups at once, and returns those groups. A group is lost if Lockstep copied its offsets
// earlier, and the source now has none. If only a few groups are gone, the result is empty. lostGroups uses ListGroups on the source,
// because reading all groups' offsets would take too long. The caller reports the loss in the ledger, where it stays until an operator
// accepts it.
func (s *Sync) lostGroups(ctx context.Context) (map[string]bool, error) {
	copies := map[string][]*offsetEntry{}
	for name, g := range s.groups {
		for i := range g.entries {
			if e := &g.entries[i]; e.isCopy && g.reason == 0 {
				copies[name] = append(copies[name], e)
			}
		}
	}
	// When the source loses many groups, Lockstep may notice them in several steps. The groups of a later step may be too few to count as a
	// mass loss by themselves. So while the ledger has a recent loss, any number of vanished groups counts as part of it.
	known := lossnote.Of(s.o.Notes, s.o.Mirror, lossnote.Groups)
	goesOn := known != nil && !known.Accepted && s.now().Sub(known.At) < lossnote.Window
	if !goesOn && !lossnote.IsMassLoss(len(copies), len(copies)) {
		return nil, nil
	}
	if s.contact.down {
		return nil, errDeletionUnconfirmed
	}
	listed, missing, err := s.src.list(ctx, requestTimeout)
	if err != nil {
		return nil, err
	}
	gone := map[string]bool{}
	parts := partSet{}
	for name, entries := range copies {
		_, exists := listed[name]
		deleted := !exists && missing == nil // Every broker has listed its groups, and none has this one.
		// A group that is still listed also counts as lost if the source has responded for each of the group's copied partitions, and has
		// no offset for any of them.
		mayHaveOffset := func(e *offsetEntry) bool { return !e.sourceRead || e.read.At >= 0 }
		if deleted || !slices.ContainsFunc(entries, mayHaveOffset) {
			gone[name] = true
			for _, e := range entries {
				parts[e.part] = true
			}
		}
	}
	if !goesOn && !lossnote.IsMassLoss(len(gone), len(copies)) {
		return nil, nil
	}
	// Deleting a topic deletes its groups' offsets too. So a group counts as lost only if it reads a topic that the source still has.
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	same, err := sameTopics(ctx, s.src.cl, slices.Collect(maps.Keys(parts)))
	maps.DeleteFunc(gone, func(name string, _ bool) bool {
		return !slices.ContainsFunc(copies[name], func(e *offsetEntry) bool { return same[e.part.Topic] })
	})
	if err != nil {
		return nil, err
	}
	if !goesOn && !lossnote.IsMassLoss(len(gone), len(copies)) {
		return nil, nil // Apart from the groups of deleted topics, only a few groups are gone. They count as ordinary deletions.
	}
	return gone, nil
}

// saveLoss stores in the ledger that many groups have vanished from the source at once, so that the verdict shows it. It does nothing if
// the ledger already has this loss.
func (s *Sync) saveLoss(ctx context.Context, lost map[string]bool) error {
	l := lossnote.Loss{
		Mirror:  s.o.Mirror,
		Kind:    lossnote.Groups,
		At:      s.now().UTC(),
		Count:   len(lost),
		Example: quote(slices.Min(slices.Collect(maps.Keys(lost)))),
	}
	known := lossnote.Of(s.o.Notes, s.o.Mirror, lossnote.Groups)
	if known != nil && !known.Accepted && l.At.Sub(known.At) < lossnote.Window {
		return nil // These groups belong to a recent loss that is in the ledger already, and that no operator has accepted yet.
	}
	s.log.Error("the source has lost many groups at once, so their offsets are kept here", "groups", l.Count, "example", l.Example)
	return s.putNotes(ctx, l.Note())
}
