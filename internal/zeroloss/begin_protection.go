package zeroloss

import (
	"maps"
	"slices"
)

// UpkeepPlanner computes the writes that put changed zero_loss settings into force, end a lift, and keep the list of fronts up to date. Its
// fields are what one instance has recently read from both ledgers and from the zero-loss journal, a topic on the destination. Every
// instance makes these writes, so each write may happen twice.
type UpkeepPlanner struct {
	FrontState
	// AgreedSettings are the zero_loss settings that all running instances have in their configuration files. The field is nil while the
	// files differ, so changing a single file has no effect.
	AgreedSettings *Settings
	// ClientsOnSource says that clients use the source. If they don't, no partition has to catch up before it is held. Clients come to the
	// source either under a lift, or by a planned switch, which leaves no records uncopied.
	ClientsOnSource bool
	// Registered maps the id of each front in either ledger to whether the front's configuration has zero_loss.
	Registered map[string]bool
	// LastingLift is the number ([Lift].Auto) of a lift that must not end yet, because an operator has ordered a duration for it. It is 0
	// if there is no such lift.
	LastingLift int64
}

func (u UpkeepPlanner) wantedSettings() Settings {
	if u.AgreedSettings != nil {
		return *u.AgreedSettings
	}
	return u.Journal.Settings
}

// liftsToEnd returns the lifts that may be ended. The result includes the lifts that fronts have reported in the journal, even if the
// ledger lacks them. If two lifts are stored at once, the ledger may keep only the one with the lower number.
//
// Once the clients have left the source, even a lift with a duration may end. Otherwise the clients would be unprotected without notice
// when they return (Z7).
func (u UpkeepPlanner) liftsToEnd() Lift {
	ended := u.Journal.EndedLifts
	if u.LedgerSettings != nil {
		ended = ended.Join(u.LedgerSettings.EndedLifts)
	}
	if u.ClientsOnSource && u.LastingLift > ended.Auto {
		return ended
	}
	return u.Lift.Join(u.Journal.ReportedLifts)
}

// DueLedgerSettings returns the zero_loss settings that the source's ledger must contain, or nil if it must contain none. They must be
// stored before the entry of [UpkeepPlanner.DueActivation] is written.
func (u UpkeepPlanner) DueLedgerSettings() *LedgerSettings {
	var settings []Settings
	if u.AgreedSettings == nil && u.LedgerSettings != nil { // Keep the ledger's settings, which may be newer than the journal's.
		settings = slices.Clone(u.LedgerSettings.Settings)
	}
	for _, t := range []Settings{u.Journal.Settings, u.wantedSettings()} {
		if !t.None() && !slices.ContainsFunc(settings, t.Equal) {
			settings = append(settings, t)
		}
	}
	ended := u.liftsToEnd().Join(u.Journal.EndedLifts)
	switch {
	case len(settings) == 0:
		return nil
	case u.LedgerSettings.Equal(&LedgerSettings{Settings: settings, EndedLifts: ended}):
		return u.LedgerSettings
	}
	return NewLedgerSettings(ended, settings...)
}

// DueActivation returns the journal entry that puts zero_loss settings into force or ends a lift, or nil if no such entry is needed. If
// clients use the source, the caller must set the entry's field Behind to the partitions that must catch up before they are held.
func (u UpkeepPlanner) DueActivation() *Activation {
	s := u.Journal
	b := &Activation{
		Replaces:  s.ActivatedAt,
		Settings:  u.wantedSettings(),
		Lift:      u.liftsToEnd(),
		AllTopics: u.liftsToEnd().After(s.EndedLifts),
		Fronts:    slices.Sorted(maps.Keys(u.Registered)),
	}
	settingsUnknown := u.AgreedSettings == nil && s.Settings.None()
	if settingsUnknown && u.LedgerSettings != nil && len(u.LedgerSettings.Settings) > 0 {
		// The instances' configurations differ, and the journal has no settings, for example because it was lost. Use the settings in the
		// source's ledger, or else the topics would lose their protection.
		b.Settings = u.LedgerSettings.Settings[0]
	}

	// The hold begins when the first partition has caught up, and s.HoldFrom is 0 until then. No partition will ever catch up if the
	// clients have left the source, or if all partitions were deleted. A new entry that lists no partitions as behind then starts the hold
	// at once.
	if !u.ClientsOnSource || s.HoldFrom == 0 {
		behind := false
		for _, p := range s.Each {
			behind = behind || p.Behind
		}
		switch {
		case behind && !u.ClientsOnSource:
			b.AllTopics = true // The clients have left the source, so the partitions that are behind would never catch up.
		case !behind && s.HoldFrom == 0:
			b.AllTopics = true // The hold has not begun, and no partition is left that could begin it by catching up.
		}
	}

	switch {
	case !u.LedgerSettings.Equal(u.DueLedgerSettings()):
		// The source's ledger must be updated first. A front that follows the ledger's settings must never hold less than the journal
		// requires (Z5).
		return nil
	case !b.Settings.Equal(s.Settings):
		return b // The zero_loss settings change.
	case b.AllTopics && !s.Settings.None():
		return b // The settings stay the same, but the hold starts over, for example after a lift.
	}
	return nil
}

// DueFrontEntries returns the journal entries about fronts that can't report their own status. withoutKey has the entries for fronts whose
// configuration lacks zero_loss. gone has the entries for fronts that are no longer registered in a ledger.
func (u UpkeepPlanner) DueFrontEntries() (withoutKey, gone []Entry) {
	s := u.Journal
	for _, id := range slices.Sorted(maps.Keys(u.Registered)) {
		switch w := s.Fronts[id]; {
		case u.Registered[id]:
			// The front's configuration has zero_loss, so the front reports for itself.
		case s.Settings.None():
			// No topic is protected, so it doesn't matter that the front holds nothing.
		case w == nil || !w.WithoutKey:
			// The journal doesn't show yet that this front runs without zero_loss. Until it does, topics could wrongly count as protected.
			withoutKey = append(withoutKey, Entry{Status: &FrontStatus{Front: id, WithoutKey: true}})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Fronts)) {
		if _, ok := u.Registered[id]; !ok {
			gone = append(gone, Entry{Gone: &FrontStatus{Front: id, Process: s.Fronts[id].Process}})
		}
	}
	return withoutKey, gone
}
