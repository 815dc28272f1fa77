package ledger

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// Clients says where a mirror's clients are, by one ledger. Only the switch itself needs more of its state.
type Clients struct {
	Known    bool // the ledger has a state; without one they count as on the source
	Here     bool // they are on this ledger's cluster
	Moving   bool // an attempt is under way
	Lost     bool // it expects no answer from the source
	GivenUp  bool // the newest attempt has left them where they were
	Unfenced bool // they have last left this cluster without a fence
	Attempt  int64
	Raise    int32     // see [epoch.Switch]
	Since    time.Time // of the state
	Err      error     // the state can't be read
	state    epoch.Switch
}

// Clients sums the state up.
func (s Switch) Clients() Clients {
	return Clients{
		Known: s.Seq > 0, Here: s.Side == epoch.SideDestination, Moving: !s.Settled(), Lost: s.Lost, GivenUp: s.Why != "",
		Unfenced: s.Unfenced, Attempt: s.Attempt, Raise: s.Raise, Since: s.At, Err: s.Err, state: s.Switch,
	}
}

// Clients says where a mirror's clients are. It takes no lock.
func (v *View) Clients(mirror string) Clients { return v.Switch(mirror).Clients() }

// States returns a mirror's states in the ledgers of two sites. A view that could not be read is nil.
func States(mirror string, views [2]*View) (s sites.States) {
	for c, v := range views {
		if v != nil {
			s[c] = v.Switch(mirror).Switch
		}
	}
	return s
}

// Step says how far the attempt has come.
func (c Clients) Step() epoch.SwitchStep { return c.state.Step }

// Under returns the role of a partition whose newest command has a mark.
func (c Clients) Under(mark int64) sites.Partition { return sites.Under(c.state, mark) }

// Of returns the role of a partition that has a record.
func (c Clients) Of(p *Partition) sites.Partition {
	r := c.Under(p.Mark())
	r.State = p.Record.State
	if p.Command != nil {
		r.Asked = p.Command.Desired
		r.Pending = p.Pending()
		r.Prepared = r.Mark > 0 && p.Command.By.Prepared
	}
	return r
}

// Role is [Clients.Of] under the partition's own mirror. It takes no lock.
func (v *View) Role(p *Partition) sites.Partition { return v.Clients(p.Record.Mirror).Of(p) }

// Held reports whether a switch keeps clients from writing to a STOPPED partition, for example because they write to the other
// cluster. p may be nil. It takes no lock.
func (v *View) Held(p *Partition) bool {
	stopped := p != nil && p.Record != nil && p.Record.State == epoch.StateStopped
	return stopped && v.Role(p).Held()
}

// Due is [sites.Partition.Due] for a partition that may be nil. It takes no lock.
func (v *View) Due(p *Partition) bool { return p.Prepared() && v.Role(p).Due() }

// Complete reports whether a partition only awaits the stop of a planned switch, and p says where its copy ends. The last
// checkpoint lies in another ledger partition than the decision, so the view must have been read to its end since. It takes no lock.
func (v *View) Complete(p *Partition) bool {
	if !v.Due(p) || v.Provisional(p) || p.Record.State != epoch.StateMirroring {
		return false
	}
	decision, _ := v.switches.states.Load(p.Record.Mirror) // no stop is due without one
	now, read := v.Since(decision.(*readSwitch).read)
	return read && now.Partition(p.Topic, p.Partition) == p
}

// Provisional reports whether readers of a partition must wait for a switch, which fails each partition over with a stop command. It
// takes no lock.
func (v *View) Provisional(p *Partition) bool {
	if v.Due(p) {
		// The switch has moved the clients here, and the stop has yet to be carried out. Readers from a lost source may be ahead of
		// this log, and only the stop can tell them where it ends (W35).
		return p.Command.By.Lost
	}

	switch {
	case p.Mark() <= 0:
		return false // The partition's newest command doesn't come from a switch.
	case !(epoch.Book{Log: &p.Record.Log}).BeforeCut():
		return false // The log is not open for clients' records, so the stop has not been stored, or has been undone.
	case !v.Role(p).Undecided():
		return false // The switch can no longer be given up, so what its stop has appended stays.
	}
	// The stop has stored a pair, which says how much this log shares with the source's. Unsettled is set if a source transaction may
	// have been open there. The stop has then appended the records that waited for that transaction. They are cut again if the switch
	// is given up, so nobody may read them yet (W15).
	return slices.ContainsFunc(p.Record.Pairs, func(pair Pair) bool {
		return pair.Cluster == p.Record.SourceCluster && pair.Unsettled != nil
	})
}
