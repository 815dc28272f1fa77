package zeroloss

import (
	"maps"
	"slices"
)

// Upkeep is what an instance knows that has lately read the journal and both ledgers. The journal is a topic on the destination, which has
// the zero_loss settings in force (the terms) and each copy's progress. The promise repeats the terms in the source's ledger, for fronts
// that can't read the journal. Every instance keeps both in order, so each of its steps may be taken twice.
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

// Begin returns the journal entry that puts terms into force or ends a lift, or nil if none is due. If clients use the source, the caller
// must fill in Behind with the partitions that must catch up before they are held. Anew starts the hold over for all topics.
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
		// The instances' configurations differ, and the journal has no terms, as after its loss. Without the promise's terms, the topics
		// would lose their protection.
		b.Terms = u.Promise.Terms[0]
	}

	// The hold begins when the first partition has caught up, and s.From is 0 until then. None will if the clients have left, or if all
	// were deleted. A new entry without partitions in Behind then lets the hold begin at once.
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
		return nil // The promise must be stored first. A front that goes by it must never hold less than the journal asks for (Z5).
	case !b.Terms.Equal(s.Terms):
		return b // The terms change.
	case b.Anew && !s.Terms.None():
		return b // The terms stay, but their hold begins anew, as it does after a lift.
	}
	return nil
}

// Roll returns the journal entries about fronts that can't report for themselves. A front's report is called its word. loose is for fronts
// whose configuration lacks zero_loss, and gone for those that have left.
func (u Upkeep) Roll() (loose, gone []Entry) {
	s := u.Journal
	for _, id := range slices.Sorted(maps.Keys(u.Registered)) {
		switch w := s.Fronts[id]; {
		case u.Registered[id]:
			// The front's configuration has zero_loss, so the front reports for itself.
		case s.Terms.None():
			// No topic is protected, so it doesn't matter that the front holds nothing.
		case w == nil || !w.Loose:
			// The journal doesn't say yet that this front may hold nothing (Loose). Until it does, topics could pass for protected.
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
