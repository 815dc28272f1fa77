package epoch

// State is the stage that a partition of a copy is in, such as MIRRORING or STOPPED. It is stored in the ledger, and decides what the
// mirror does with the partition and whether clients may write to it.
type State string

// These are the states. A topic that was never mirrored is in StateUnknown.
const (
	StateUnknown      State = "UNKNOWN"
	StateLogAlignment State = "LOG_ALIGNMENT"
	StateEpochFencing State = "EPOCH_FENCING"
	StateULERecovery  State = "ULE_RECOVERY"
	StateMirroring    State = "MIRRORING"
	StatePausing      State = "PAUSING"
	StatePaused       State = "PAUSED"
	StateStopping     State = "STOPPING"
	StateStopped      State = "STOPPED"
	StateFailed       State = "FAILED"
)

// Valid reports whether s is a state this version knows.
func (s State) Valid() bool {
	switch s {
	case StateUnknown, StateLogAlignment, StateEpochFencing, StateULERecovery, StateMirroring,
		StatePausing, StatePaused, StateStopping, StateStopped, StateFailed:
		return true
	}
	return false
}

// Writable reports whether clients may write in this state.
func (s State) Writable() bool { return s == StateStopped }

// Active reports whether CheckLoop treats the partition as mirroring its source. A FAILED partition is active, because a retry resumes its
// mirroring (F13).
func (s State) Active() bool {
	return s.Valid() && s != StateUnknown && s != StateStopped
}

// Allowed reports whether a partition may go from one state to the other. A partition may always re-enter its current
// state, which repeats that state's action. Use AllowedBack for the return from FAILED.
func Allowed(from, to State) bool {
	if !from.Valid() || !to.Valid() {
		return false
	}
	if from == to {
		return true
	}
	switch to {
	case StateLogAlignment:
		return from == StateUnknown || from == StateStopped
	case StateEpochFencing:
		return from == StateMirroring || from == StateLogAlignment
	case StateULERecovery:
		return from == StateMirroring || from == StateEpochFencing
	case StateMirroring:
		return from == StateLogAlignment || from == StateEpochFencing || from == StateULERecovery || from == StatePaused
	case StatePausing:
		return from == StateMirroring
	case StatePaused:
		return from == StatePausing
	case StateStopping:
		return from == StateLogAlignment || from == StateEpochFencing || from == StateMirroring || from == StateULERecovery ||
			from == StatePausing || from == StatePaused || from == StateFailed
	case StateStopped:
		return from == StateStopping
	case StateFailed:
		return from != StateStopped
	}
	return false // nothing leads to UNKNOWN
}

// AllowedBack is like Allowed, but also lets a retry or `recover` leave FAILED. The partition may return to previous, the state in which it
// failed. It may not go back further than that, because a second LOG_ALIGNMENT could truncate mirrored records (F13).
func AllowedBack(from, previous, to State) bool {
	retry := from == StateFailed && to == previous
	if retry && previous.Valid() && previous != StateStopped {
		// A retry repeats the state that has failed. STOPPED is excluded: it never leads to FAILED, and a retry must not make a partition
		// writable.
		return true
	}
	return Allowed(from, to)
}

// CanStart reports whether a mirror may start: every partition is STOPPED or
// UNKNOWN.
func CanStart(states ...State) bool {
	return allStates(states, func(s State) bool { return s == StateStopped || s == StateUnknown })
}

// CanPause reports whether a mirror may pause: every partition is MIRRORING, or is PAUSING or PAUSED already.
func CanPause(states ...State) bool {
	return allStates(states, func(s State) bool { return s == StateMirroring || s == StatePausing || s == StatePaused })
}

// CanResume reports whether a mirror may resume: every partition is PAUSED.
func CanResume(states ...State) bool {
	return allStates(states, func(s State) bool { return s == StatePaused })
}

// CanDelete reports whether a mirror may be deleted: every partition is STOPPED.
func CanDelete(states ...State) bool {
	return allStates(states, func(s State) bool { return s == StateStopped })
}

func allStates(states []State, ok func(State) bool) bool {
	for _, s := range states {
		if !ok(s) {
			return false
		}
	}
	return true
}
