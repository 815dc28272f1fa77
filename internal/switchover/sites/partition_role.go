package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// Role is what a mirror's switch makes of a partition that is STOPPED, or is about to be. To stop a partition is to fail it over, and
// "here" is the destination. The fence is the states FENCED and HELD, in which clients wait. A switch is decided when it moves them.
type Role uint8

// These are the roles. A switch numbers its states (Seq), and puts that number on each command that it gives a partition. This is the
// command's mark, and the mark of the newest command decides the role.
const (
	Own      Role = iota // no switch has marked it, so only an operator's commands count
	InUse                // a switch has brought the clients to it
	Standby              // the clients are on the source, and have left nothing here that the source lacks
	LeftOpen             // the clients have left it without a fence, so it may have records that the source lacks
	Unknown              // its mark is newer than the state that was read
)

// rights is a row of the table of roles.
type rights struct {
	written bool // clients may write to it, unless a fence is up
	final   bool // its stop can't be undone any more
	returns bool // it follows the source again without an operator, once the clients are there
}

func (r Role) rights() rights {
	return [...]rights{
		Own:      {written: true, final: true},
		InUse:    {written: true, final: true},
		Standby:  {returns: true},
		LeftOpen: {final: true},
		Unknown:  {returns: true},
	}[r]
}

// Partition is all that one ledger says about who may write a partition, who may cut it, and whom it follows.
type Partition struct {
	State   epoch.State // empty without a record
	Mark    int64       // of its newest command, or 0 if that is an operator's
	Asked   epoch.State // by that command
	Pending bool        // its owner has not obeyed that yet
	// Prepared says that the command is a stop which a switch need not wait for before it decides.
	Prepared bool
	under    epoch.Switch
}

// Under returns a partition with a mark, whose mirror's switch has a state.
func Under(st epoch.Switch, mark int64) Partition { return Partition{Mark: mark, under: st} }

// Role is right even if the switch's state is older than the partition's entries.
func (p Partition) Role() Role {
	switch {
	case p.Mark == 0:
		return Own
	case p.Mark > p.under.Seq:
		return Unknown
	case p.here():
		return InUse
	case p.Mark <= p.under.Keep:
		return LeftOpen
	}
	return Standby
}

func (p Partition) here() bool   { return p.under.Side == epoch.SideDestination }
func (p Partition) fenced() bool { return p.under.Step >= epoch.SwitchFenced }

// Held reports whether it is STOPPED, but the switch keeps clients from writing to it.
func (p Partition) Held() bool {
	return p.State == epoch.StateStopped && (p.fenced() || !p.Role().rights().written)
}

// Awaited reports whether a switch has brought clients who want to write to it now, whatever its state.
func (p Partition) Awaited() bool { return p.Role() == InUse && !p.fenced() }

// Due reports whether a switch has been decided, and only the partition's stop is left to do. The source steers it no more.
func (p Partition) Due() bool {
	return p.Prepared && p.State != epoch.StateStopped && !p.Undecided()
}

// Opening reports whether a partition that takes no writes may do so in a moment, so that a write should wait instead of failing.
func (p Partition) Opening() bool {
	switch {
	case p.fenced():
		return true // Clients wait for a switch, which may move them or be given up at any moment.
	case p.Role() == Unknown:
		return true // Its newest command is from a state of the switch that is not read yet, and that may have brought the clients.
	case !p.here():
		return false // The clients are on the source.
	}

	// The clients are here, so the partition takes their writes once it has failed over.
	switchAskedToStop := p.Mark > 0 && p.Asked == epoch.StateStopped && p.Pending
	return p.State == epoch.StateStopping || p.State == epoch.StateStopped || switchAskedToStop
}

// Leaving reports whether its clients are behind the fence of a switch to the source.
func (p Partition) Leaving() bool { return p.here() && p.fenced() }

// Draining reports whether it still takes the writes that passed a front just before a switch to the source reached FENCED. The fronts wait
// for the responses to those writes, so they must not be held back.
func (p Partition) Draining() bool {
	// Only FENCED of a planned switch waits for responses. A switch from a lost cluster expects none, and in HELD all have come.
	fenceWaits := p.here() && p.under.Step == epoch.SwitchFenced && !p.under.Lost
	return fenceWaits && p.State.Writable() && p.Role().rights().written
}

// Undecided reports whether a switch that may still be given up has stopped it.
func (p Partition) Undecided() bool { return !p.Role().rights().final }

// Completing reports whether its command is that of the attempt which now waits for the copies behind its fence.
func (p Partition) Completing() bool { return p.Mark == p.under.Seq && p.fenced() }

// SourceLost reports whether its command is that of the attempt which is now leaving a lost source.
func (p Partition) SourceLost() bool { return p.under.Lost && p.Mark == p.under.Seq }

// Restarts reports whether any instance starts it again now.
func (p Partition) Restarts() bool { return p.Role() == Standby && p.under.Settled() }

// Kept reports whether it stays STOPPED until an operator asks for a failback.
func (p Partition) Kept() bool {
	return p.State == epoch.StateStopped && p.Role() == LeftOpen && p.under.Settled()
}

// Follows reports whether it is a copy of the source's partition, or will be one again.
func (p Partition) Follows() bool {
	switch {
	case p.State != epoch.StateStopped && !p.Due():
		return true // It has not failed over, and no switch has moved the clients to it with its failover still to come.
	case p.here():
		return false // It has failed over or is about to, and the clients use it.
	case p.Role().rights().returns:
		return true // The clients are on the source, so Lockstep starts its failback without an operator.
	}

	// Otherwise it follows only if its newest command is a failback, and comes from a switch (Mark > 0).
	return p.Mark > 0 && p.Asked == epoch.StateMirroring
}

// MayCut reports whether a log that was never mirrored into may be cut to what the source has. If the clients have left it without a
// planned switch (Unfenced), only an operator's failback allows that.
func (p Partition) MayCut() bool {
	leftWithoutFence := p.under.Unfenced && !p.here()
	if !leftWithoutFence {
		return true
	}

	// The cut may hide records that the source lacks, so the newest command must be an operator's failback.
	return p.Role() == Own && p.Asked == epoch.StateMirroring
}
