package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// Role says how a failed-over partition of the destination relates to the mirror's switch: for example, whether the switch has moved
// clients to it, or whether they have left it again. A partition that is about to fail over has a Role too.
//
// The role determines whether clients may write to the partition, whether its failover can be undone, and whether it fails back
// automatically.
type Role uint8

// These are the roles that a failed-over partition can have. A switch numbers its states, and each failover or failback command that it
// gives carries the current number. [Partition.Role] compares the number in the partition's newest command with the current state of the
// switch.
const (
	Manual          Role = iota // the newest command is not from a switch, so only an operator's commands apply
	InUse                       // a switch has moved the clients to the partition
	Standby                     // the clients are on the source, and the partition has no diverged records
	MayHaveDiverged             // the clients have left without a planned switch, so the partition may have diverged records
	Unknown                     // the newest command is from a switch state that this instance has not read yet
)

// roleRules says what is allowed for a failed-over partition with a given [Role]: clients' writes, undoing the failover, and an automatic
// failback.
type roleRules struct {
	writable  bool // clients may write to the partition, except while a switch of its mirror makes requests wait
	final     bool // the failover can't be undone any more
	failsBack bool // the partition fails back without an operator once the clients are on the source
}

func (r Role) rules() roleRules {
	return [...]roleRules{
		Manual:          {writable: true, final: true},
		InUse:           {writable: true, final: true},
		Standby:         {failsBack: true},
		MayHaveDiverged: {final: true},
		Unknown:         {failsBack: true},
	}[r]
}

// Partition holds what one ledger says about a partition during and after switches: the partition's state, its newest failover or failback
// command, and the state of its mirror's switch. Its methods decide whether clients may write to the partition, whether it may be
// truncated, and whether it copies from the source.
type Partition struct {
	State epoch.State // empty if the ledger has no state for the partition
	// SwitchSeq is the sequence number of the state that the switch was in when it gave the newest command. It is 0 if an operator gave
	// that command.
	SwitchSeq int64
	Requested epoch.State // the state that the newest command requests
	Pending   bool        // the instance that mirrors the partition has not carried that command out yet
	// Prepared means that the newest command is a failover that a switch has stored in advance. The switch doesn't wait for this failover,
	// which may be carried out after the clients have moved.
	Prepared    bool
	switchState epoch.Switch
}

// NewPartition returns a Partition for a mirror whose switch is in the state st. switchSeq is the sequence number that a switch has put on
// the partition's newest failover or failback command, or 0 if the command is an operator's.
func NewPartition(st epoch.Switch, switchSeq int64) Partition {
	return Partition{SwitchSeq: switchSeq, switchState: st}
}

// Role returns how the partition relates to its mirror's switch, such as whether the switch has moved clients to it. The result is right
// even if the switch's state is older than the partition's ledger entries.
func (p Partition) Role() Role {
	switch {
	case p.SwitchSeq == 0:
		return Manual
	case p.SwitchSeq > p.switchState.Seq:
		return Unknown
	case p.clientsOnDestination():
		return InUse
	case p.SwitchSeq <= p.switchState.Keep:
		return MayHaveDiverged
	}
	return Standby
}

func (p Partition) clientsOnDestination() bool { return p.switchState.Side == epoch.SideDestination }
func (p Partition) fenced() bool               { return p.switchState.Step >= epoch.SwitchFenced }

// WritesBlocked reports whether the partition is STOPPED, but the switch keeps clients from writing to it.
func (p Partition) WritesBlocked() bool {
	return p.State == epoch.StateStopped && (p.fenced() || !p.Role().rules().writable)
}

// HasClients reports whether a switch has moved the clients to this partition's cluster, and no switch is making their requests wait now.
// It doesn't matter whether the partition has reached STOPPED yet.
func (p Partition) HasClients() bool { return p.Role() == InUse && !p.fenced() }

// FailoverDue reports whether a switch has moved the clients, and the partition has yet to fail over. Changes on the source no longer
// affect such a partition.
func (p Partition) FailoverDue() bool {
	return p.Prepared && p.State != epoch.StateStopped && !p.Undecided()
}

// WritableSoon reports whether a partition that accepts no writes may accept them in a moment. A write should then wait instead of failing.
func (p Partition) WritableSoon() bool {
	switch {
	case p.fenced():
		return true // Clients wait for a switch, which may move them or be given up at any moment.
	case p.Role() == Unknown:
		// A switch has ordered the partition's failover or failback, but this instance has not read that far in the switch's states. The
		// switch may already have moved the clients to the destination.
		return true
	case !p.clientsOnDestination():
		return false // The clients are on the source.
	}

	// The clients are on the destination, so the partition accepts their writes once it has failed over.
	failoverPending := p.SwitchSeq > 0 && p.Requested == epoch.StateStopped && p.Pending
	return p.State == epoch.StateStopping || p.State == epoch.StateStopped || failoverPending
}

// Leaving reports whether a switch is moving the clients away from this partition's cluster, and is making their requests wait (FENCED or
// HELD).
func (p Partition) Leaving() bool { return p.clientsOnDestination() && p.fenced() }

// Draining reports whether the partition must still accept writes, although a switch away from its cluster has reached FENCED. A front may
// have passed on some writes just before FENCED. The front waits for their responses, so they must not be delayed.
func (p Partition) Draining() bool {
	// Only FENCED of a planned switch waits for responses. A switch from a lost cluster expects no responses, and in HELD all responses
	// have arrived.
	fenceWaits := p.clientsOnDestination() && p.switchState.Step == epoch.SwitchFenced && !p.switchState.Lost
	return fenceWaits && p.State.Writable() && p.Role().rules().writable
}

// Undecided reports whether the partition's failover can still be undone. That is so if a switch has ordered the failover, and is not known
// to have moved the clients.
func (p Partition) Undecided() bool { return !p.Role().rules().final }

// Completing reports whether the partition's newest command comes from the switch that is now making clients wait until the copy is
// complete.
func (p Partition) Completing() bool { return p.SwitchSeq == p.switchState.Seq && p.fenced() }

// SourceLost reports whether a `switch --lost` is under way, and has ordered this partition's latest failover or failback.
func (p Partition) SourceLost() bool { return p.switchState.Lost && p.SwitchSeq == p.switchState.Seq }

// Restarts reports whether the partition is now due for an automatic failback, which any of the instances may begin. That is so if a switch
// has failed the partition over, but the clients are on the source, and the partition has no diverged records. No switch may be under way.
func (p Partition) Restarts() bool { return p.Role() == Standby && p.switchState.Settled() }

// AwaitsFailback reports whether the partition stays STOPPED until an operator requests a failback.
func (p Partition) AwaitsFailback() bool {
	return p.State == epoch.StateStopped && p.Role() == MayHaveDiverged && p.switchState.Settled()
}

// Follows reports whether the partition is a copy of the source's partition, or will become a copy again.
func (p Partition) Follows() bool {
	switch {
	case p.State != epoch.StateStopped && !p.FailoverDue():
		return true // The partition has not failed over, and no completed switch requires it to.
	case p.clientsOnDestination():
		return false // The partition has failed over or is about to, and the clients use it.
	case p.Role().rules().failsBack:
		return true // The clients are on the source, so Lockstep fails the partition back without an operator.
	}

	// The remaining partitions don't fail back automatically. Such a partition counts only if a switch, not an operator, has already
	// ordered its failback.
	return p.SwitchSeq > 0 && p.Requested == epoch.StateMirroring
}

// MayTruncate reports whether the mirror may truncate the partition when mirroring begins, to remove the records that the source doesn't
// have. Normally it may. But if the clients have left this cluster without a planned switch, an operator must first request a failback.
func (p Partition) MayTruncate() bool {
	leftWithoutFence := p.switchState.Unfenced && !p.clientsOnDestination()
	if !leftWithoutFence {
		return true
	}

	// The truncation may hide diverged records, so the newest command must be an operator's failback.
	return p.Role() == Manual && p.Requested == epoch.StateMirroring
}
