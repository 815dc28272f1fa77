package ledger

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// ClientLocation says which cluster a mirror's clients use and whether a switch is moving them, according to one cluster's ledger. It is a
// summary of the switch's state, for all code outside the switch itself.
type ClientLocation struct {
	Known         bool // Known is set if the ledger has a switch state. Without one, the clients are assumed to use the source.
	OnThisCluster bool // the clients use the cluster that has this ledger
	Moving        bool // a switch is in progress
	Lost          bool // the switch expects no response from the source
	Aborted       bool // the newest switch was aborted, and did not move the clients
	// Unfenced is set if the last switch away from this cluster moved the clients without first making their requests wait.
	Unfenced bool
	Attempt  int64
	// EpochRaise is added to the source's leader epochs, for clients that have seen the destination's higher epochs ([epoch.Switch]).
	EpochRaise int32
	Since      time.Time // when the switch's state was set
	Err        error     // set if the switch's state is unreadable
	state      epoch.Switch
}

// ClientLocation returns a summary of the switch's state.
func (s Switch) ClientLocation() ClientLocation {
	return ClientLocation{
		Known: s.Seq > 0, OnThisCluster: s.Side == epoch.SideDestination, Moving: !s.Settled(), Lost: s.Lost, Aborted: s.AbortReason != "",
		Unfenced: s.Unfenced, Attempt: s.Attempt, EpochRaise: s.Raise, Since: s.At, Err: s.Err, state: s.Switch,
	}
}

// ClientLocation returns which cluster a mirror's clients use. It takes no lock.
func (v *View) ClientLocation(mirror string) ClientLocation { return v.Switch(mirror).ClientLocation() }

// SwitchStates returns a mirror's switch states from the ledgers of two sites. Pass nil for a ledger that could not be read.
func SwitchStates(mirror string, views [2]*View) (s sites.States) {
	for c, v := range views {
		if v != nil {
			s[c] = v.Switch(mirror).Switch
		}
	}
	return s
}

// Step returns how far the switch in progress has got.
func (c ClientLocation) Step() epoch.SwitchStep { return c.state.Step }

// RoleForSeq returns a partition's role, which says who may write to the partition and who may truncate it. switchSeq is the partition's
// [Partition.Mark]: the number of the switch state in which a switch last requested its failover or failback, or 0.
func (c ClientLocation) RoleForSeq(switchSeq int64) sites.Partition {
	return sites.NewPartition(c.state, switchSeq)
}

// RoleOf returns a partition's role, which says who may write to the partition and who may truncate it. p.Record must not be nil.
func (c ClientLocation) RoleOf(p *Partition) sites.Partition {
	r := c.RoleForSeq(p.Mark())
	r.State = p.Record.State
	if p.Command != nil {
		r.Requested = p.Command.Desired
		r.Pending = p.Pending()
		r.Prepared = r.SwitchSeq > 0 && p.Command.By.Prepared
	}
	return r
}

// Role returns a partition's role, which says who may write to the partition and who may truncate it. The role depends on the switch state
// of the partition's mirror. Role takes no lock.
func (v *View) Role(p *Partition) sites.Partition { return v.ClientLocation(p.Record.Mirror).RoleOf(p) }

// WritesBlocked reports whether a switch keeps clients from writing to a STOPPED partition, for example because they write to the other
// cluster. p may be nil. It takes no lock.
func (v *View) WritesBlocked(p *Partition) bool {
	stopped := p != nil && p.Record != nil && p.Record.State == epoch.StateStopped
	return stopped && v.Role(p).WritesBlocked()
}

// FailoverDue reports whether a switch has decided to move the clients, and only the partition's failover is left to do
// ([sites.Partition.FailoverDue]). p may be nil. It takes no lock.
func (v *View) FailoverDue(p *Partition) bool { return p.Prepared() && v.Role(p).FailoverDue() }

// CopyComplete reports whether a planned switch has copied all of a partition, so that only the failover is left to do. It also makes sure
// that the snapshot p is recent enough to show where the copy ends.
//
// The copy's end and the switch's decision to move the clients are stored in different partitions of the ledger topic. So the result is
// true only if this instance has read the whole ledger since it read the decision. CopyComplete takes no lock.
func (v *View) CopyComplete(p *Partition) bool {
	if !v.FailoverDue(p) || v.ReadersMustWait(p) || p.Record.State != epoch.StateMirroring {
		return false
	}
	// A failover is due only after a switch has stored its decision, so this look-up succeeds.
	decision, _ := v.switches.states.Load(p.Record.Mirror)
	now, read := v.SyncedSince(decision.(*cachedSwitch).readAt)
	return read && now.Partition(p.Topic, p.Partition) == p
}

// ReadersMustWait reports whether a partition's consumers must wait, because a switch is failing the partition over and the log's end is
// not final yet. It takes no lock.
func (v *View) ReadersMustWait(p *Partition) bool {
	if v.FailoverDue(p) {
		// The switch has moved the clients to this cluster, but the failover has yet to be carried out. If the source is lost, consumers
		// may have read further there than this log reaches. They must then wait until the failover has fixed the log's final end (W35).
		return p.Command.By.Lost
	}

	switch {
	case p.Mark() <= 0:
		return false // The partition's newest command doesn't come from a switch.
	case !(epoch.Book{Log: &p.Record.Log}).BeforeCut():
		return false // The log is still set up for mirroring. So the failover has not happened yet, or has been undone.
	case !v.Role(p).Undecided():
		return false // The switch can no longer be aborted, so the records that the failover has appended will stay.
	}
	// The partition has been failed over, but the switch can still be aborted. If a source transaction may have been open at the copy's end
	// (Unsettled), the mirror was buffering the later records. The failover has appended the committed ones to the log. An abort would
	// truncate them again, so nobody may read them yet (W15).
	return slices.ContainsFunc(p.Record.Pairs, func(pair LastMirrored) bool {
		return pair.Cluster == p.Record.SourceCluster && pair.Unsettled != nil
	})
}
