package groups

import (
	"context"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// A source that has lost its offsets topic answers as if each group had been deleted. The copies here are then the last
// ones. So when many groups are gone at once, Lockstep gives up its claim on their offsets. Like clients' own, they are
// then never deleted, by this owner or a later one, and they follow the source again when that has a new commit.

// spare takes the deletions out of the jobs if the source has lost many groups, or if that can't be told now.
func (s *Sync) spare(ctx context.Context, jobs []job) {
	if !slices.ContainsFunc(jobs, func(j job) bool { return len(j.gone) > 0 }) {
		return
	}
	lost, err := s.lostGroups(ctx)
	if err == nil && len(lost) == 0 {
		return
	}
	if err == nil {
		err = s.noteLoss(ctx, lost)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range jobs {
		j := &jobs[i]
		if err == nil && !lost[j.g.name] {
			continue
		}
		for _, at := range j.gone {
			e := &j.g.entries[at]
			if err != nil {
				e.mark(NoAnswer, s.now())
				j.g.err = err.Error()
			} else {
				s.letGo(e)
			}
		}
		j.gone = nil
	}
}

// lostGroups returns the groups that have copies here and no offset on the source, if they are many. It asks for the
// source's list, because reading all groups' offsets takes too long. A loss is stored in the ledger, where an operator can accept it.
func (s *Sync) lostGroups(ctx context.Context) (map[string]bool, error) {
	copies := map[string][]*entry{}
	for name, g := range s.groups {
		for i := range g.entries {
			if e := &g.entries[i]; e.follows && g.reason == 0 {
				copies[name] = append(copies[name], e)
			}
		}
	}
	// The groups of a recent loss count as copies no more, so the rest of that loss may look small. While it goes on, any number counts.
	known := lossnote.Of(s.o.Notes, s.o.Mirror, lossnote.Groups)
	goesOn := known != nil && !known.Accepted && s.now().Sub(known.At) < lossnote.Window
	if !goesOn && !lossnote.Several(len(copies), len(copies)) {
		return nil, nil
	}
	if s.contact.down {
		return nil, errSourceAway
	}
	listed, missing, err := s.src.list(ctx, askLimit)
	if err != nil {
		return nil, err
	}
	gone := map[string]bool{}
	parts := partSet{}
	for name, entries := range copies {
		_, exists := listed[name]
		deleted := !exists && missing == nil // Every broker has listed its groups, and none has this one.
		// A group that is still listed is gone too, if the source has responded (told) for each of its offsets, and has none.
		mayHaveOffset := func(e *entry) bool { return !e.told || e.read.At >= 0 }
		if deleted || !slices.ContainsFunc(entries, mayHaveOffset) {
			gone[name] = true
			for _, e := range entries {
				parts[e.part] = true
			}
		}
	}
	if !goesOn && !lossnote.Several(len(gone), len(copies)) {
		return nil, nil
	}
	// Deleting a topic deletes its groups' offsets too. So only the groups count that read a topic which the source still has.
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	same, err := sameTopics(ctx, s.src.cl, slices.Collect(maps.Keys(parts)))
	maps.DeleteFunc(gone, func(name string, _ bool) bool {
		return !slices.ContainsFunc(copies[name], func(e *entry) bool { return same[e.part.Topic] })
	})
	if err != nil {
		return nil, err
	}
	if !goesOn && !lossnote.Several(len(gone), len(copies)) {
		return nil, nil // Without the groups of deleted topics, so few are gone that they count as ordinary deletions.
	}
	return gone, nil
}

// noteLoss tells the verdict, unless that knows of this loss already.
func (s *Sync) noteLoss(ctx context.Context, lost map[string]bool) error {
	l := lossnote.Loss{
		Mirror:  s.o.Mirror,
		Kind:    lossnote.Groups,
		At:      s.now().UTC(),
		Count:   len(lost),
		Example: quote(slices.Min(slices.Collect(maps.Keys(lost)))),
	}
	known := lossnote.Of(s.o.Notes, s.o.Mirror, lossnote.Groups)
	if known != nil && !known.Accepted && l.At.Sub(known.At) < lossnote.Window {
		return nil // These groups belong to a recent loss that is noted, and about which no operator has decided.
	}
	s.log.Error("the source has lost many groups at once, so their offsets are kept here", "groups", l.Count, "example", l.Example)
	return s.putNotes(ctx, l.Note())
}
