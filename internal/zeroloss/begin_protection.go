package zeroloss

import (
	"maps"
	"slices"
)

// UpkeepPlanner works out what an instance must write to put changed zero_loss settings into force, to end a lift, or to update the list of
// fronts. The writes go to the source's ledger and to the zero-loss journal, a topic on the destination. The fields are what the instance
// has recently read from that journal and from each cluster's ledger. Every instance plans by itself, so each write must be safe to repeat.
type UpkeepPlanner struct {
	FrontState
	// AgreedSettings are the zero_loss settings that all running instances have in their configuration files. The field is nil while the
	// files differ, so changing a single file has no effect.
	AgreedSettings *Settings
	// ClientsOnSource says that clients use the source. If it is false, the hold can begin at once, without waiting for the copies to catch
	// up. That is safe because clients can arrive in only two ways: by a planned switch, which leaves no records uncopied, or with the hold
	// lifted.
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

// liftsToEnd returns the numbers up to which lifts may now be ended. It also considers the numbers that fronts have reported, because the
// ledger may lack the highest one: of two concurrent lifts, the lower may overwrite the higher.
//
// A lift with a duration (`lockstep lift --for`) stays in force only while clients use the source. Otherwise clients that return later
// would find the hold still lifted, without any warning (Z7).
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

// DueLedgerSettings returns the zero_loss settings that the source's ledger must contain, or nil if it must contain none. The caller must
// store them before it puts new settings into force with [UpkeepPlanner.DueActivation]. A front that can't reach the destination has only
// the settings in this ledger (Z5).
func (u UpkeepPlanner) DueLedgerSettings() *LedgerSettings {
	var settings []Settings
	if u.AgreedSettings == nil && u.LedgerSettings != nil {
		// The instances' configurations differ. Keep what the ledger has, which may be newer than the settings in force.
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

// DueActivation returns an entry that puts zero_loss settings into force or ends a lift, or nil if none is needed. The caller appends the
// entry to the zero-loss journal, a topic that all fronts read. If clients use the source, the caller must first set the field Behind. It
// lists the partitions whose copies must catch up before fronts hold responses for them.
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

	// Normally the hold begins when the first partition's copy has caught up, and s.HoldFrom is 0 until then. If the clients have left the
	// source, or if all partitions were deleted, no copy will ever catch up. The hold must still be in force when clients next write to the
	// source. So a new entry starts the hold at once, by listing no partition that must catch up.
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
		// The settings are stored twice: in the source's ledger, and in the zero-loss journal on the destination. A front that can't reach
		// the destination uses the ledger's settings, so these must never protect less (Z5). Wait until the ledger is updated.
		return nil
	case !b.Settings.Equal(s.Settings):
		return b // The zero_loss settings change.
	case b.AllTopics && !s.Settings.None():
		return b // The settings stay the same, but the hold starts over, for example after a lift.
	}
	return nil
}

// DueFrontEntries returns the status entries that this instance must write on behalf of other fronts, which can't write their own. The
// first result is for fronts whose configuration lacks zero_loss. The second is for fronts that are no longer registered in a ledger.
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
