package zeroloss

import (
	"maps"
	"slices"
)

// Upkeep is what an instance knows that has lately read the journal and both ledgers. Every instance keeps the promise and
// the journal in order, so each of its steps may be taken twice.
type Upkeep struct {
	Front
	// Agreed are the terms in every living instance's file. It is nil while they differ, so one changed file changes nothing.
	Agreed *Terms
	// InUse says that clients are on the source. Otherwise only a planned switch can bring them there without a lift, and
	// that leaves nothing behind.
	InUse bool
	// Registered has the fronts of both ledgers, each with whether its file has the key.
	Registered map[string]bool
	// Lasting is the [Lift].Auto of a lift that an operator wants to go on for now, or 0.
	Lasting int64
}

func (u Upkeep) terms() Terms {
	if u.Agreed != nil {
		return *u.Agreed
	}
	return u.Journal.Terms
}

// lifts returns those that may end. It includes those that only a front has told of, because the ledger may keep the lower of
// two that are stored at once. No lift lasts once the clients have left, or they would come back to it unawares (Z7).
func (u Upkeep) lifts() Lift {
	ended := u.Journal.Ended
	if u.Promise != nil {
		ended = ended.Join(u.Promise.Ended)
	}
	if u.InUse && u.Lasting > ended.Auto {
		return ended
	}
	return u.Lift.Join(u.Journal.Heard)
}

// Due returns the promise that the source's ledger must have, which may be nil. Only when it has that may [Upkeep.Begin] follow.
func (u Upkeep) Due() *Promise {
	var terms []Terms
	if u.Agreed == nil && u.Promise != nil { // it may be ahead of the journal
		terms = slices.Clone(u.Promise.Terms)
	}
	for _, t := range []Terms{u.Journal.Terms, u.terms()} {
		if !t.None() && !slices.ContainsFunc(terms, t.Equal) {
			terms = append(terms, t)
		}
	}
	ended := u.lifts().Join(u.Journal.Ended)
	switch {
	case len(terms) == 0:
		return nil
	case u.Promise.Equal(&Promise{Terms: terms, Ended: ended}):
		return u.Promise
	}
	return NewPromise(ended, terms...)
}

// Begin returns the entry that is due, or nil. If clients use the source, the caller must fill in Behind.
func (u Upkeep) Begin() *Begin {
	s := u.Journal
	b := &Begin{
		After:  s.Begun,
		Terms:  u.terms(),
		Lift:   u.lifts(),
		Anew:   u.lifts().After(s.Ended),
		Fronts: slices.Sorted(maps.Keys(u.Registered)),
	}
	termsUnknown := u.Agreed == nil && s.Terms.None()
	if termsUnknown && u.Promise != nil && len(u.Promise.Terms) > 0 {
		// The instances' files differ and the journal was lost, so only the promise still has the terms.
		b.Terms = u.Promise.Terms[0]
	}

	// The hold begins with the first partition that catches up. None will if the clients have left, or if all were deleted.
	if !u.InUse || s.From == 0 {
		behind := false
		for _, p := range s.Each {
			behind = behind || p.Behind
		}
		switch {
		case behind && !u.InUse:
			b.Anew = true // The clients have left, so the partitions that are behind would never catch up.
		case !behind && s.From == 0:
			b.Anew = true // The hold has not begun, and no partition is left that could begin it by catching up.
		}
	}

	switch {
	case !u.Promise.Equal(u.Due()):
		return nil // The promise must be stored first, because it must never ask for less than the journal (Z5).
	case !b.Terms.Equal(s.Terms):
		return b // The terms change.
	case b.Anew && !s.Terms.None():
		return b // The terms stay, but their hold begins anew, as it does after a lift.
	}
	return nil
}

// Roll returns the entries about other fronts: for those without the key, which give no word, and for those that have left.
func (u Upkeep) Roll() (loose, gone []Entry) {
	s := u.Journal
	for _, id := range slices.Sorted(maps.Keys(u.Registered)) {
		switch w := s.Fronts[id]; {
		case u.Registered[id]:
			// The front's file has the key zero_loss, so the front gives its own word.
		case s.Terms.None():
			// No topic is protected, so it doesn't matter that the front holds nothing.
		case w == nil || !w.Loose:
			// The journal doesn't say yet that this front may hold nothing.
			loose = append(loose, Entry{Word: &Word{Front: id, Loose: true}})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Fronts)) {
		if _, ok := u.Registered[id]; !ok {
			gone = append(gone, Entry{Gone: &Word{Front: id, Process: s.Fronts[id].Process}})
		}
	}
	return loose, gone
}
