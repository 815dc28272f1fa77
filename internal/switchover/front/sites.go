package front

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// This file reports the status of an installation at two sites.

// noMoveSwitchNote holds the newest `switch --lost` that has moved no client. That happens if the clients are on the requested cluster
// already. The note keeps the status from reporting such a command as a failover.
var noMoveSwitchNote = ledger.Declare[noMoveSwitch]("switch-stayed", ledger.PerMirror, "14f2fcff")

// noMoveSwitch is the ledger entry for a `switch --lost` that moved no client, because the clients were on the requested cluster already.
// The status normally reports each `switch --lost` as a failover, and this entry marks an exception. Seq is the sequence number of the
// state that the command has stored.
type noMoveSwitch struct {
	Seq int64 `json:"claim"`
	// Moved is the sequence number of the last earlier `switch --lost` that may have moved clients.
	Moved int64 `json:"moved,omitempty"`
}

// roundTripStates is the number of states that two planned switches go through. Clients can't have left a cluster and returned in fewer
// states.
const roundTripStates = 2 * int64(epoch.SwitchHeld+1)

// Sites returns the status of both clusters. It uses only what the instance has read of the ledgers, and sends no request.
func (s *Service) Sites() switchover.Sites {
	states := s.States(s.Whole)
	at := s.InUse(s.Whole)
	out := switchover.Sites{InUse: s.Names[at]}
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		x := switchover.Site{Name: s.Names[c], Readable: s.Halves[c].View.Fresh(), Served: s.lastServed(c)}
		if states[c].Claim > states[c.Other()].LeaderSeq {
			x.ForcedInUseAt = s.Stored(s.Whole, c).At
		}
		moved := s.lastMove(c, states[c].Claim)
		broughtByLostSwitch := moved > 0 && states.ClientsPer(c) == c
		if broughtByLostSwitch && states[c].Settled() && x.Readable {
			// A `switch --lost` may have moved clients to this cluster at some time. The clients are on this cluster now, and no switch is
			// under way. Fronts that have not acknowledged that `switch --lost` may still serve the lost cluster, so list them in x.Silent.
			x.FailedOver = !x.ForcedInUseAt.IsZero() && states[c].Seq-moved < roundTripStates
			acks := s.Halves[c].View.SwitchAcks(s.Whole)
			// This instance is left out, because it has read the switch even if its front is shut and has acknowledged nothing.
			x.Silent = slices.DeleteFunc(s.FrontIDs(s.Whole), func(id string) bool { return acks[id].Seq >= moved || id == s.ID })
		}
		x.LedgerReplaced = x.Readable && states[c].Seq == 0 && states.Behind(c)
		out.Clusters[c] = x
	}
	for _, x := range *s.drivers.Load() {
		states := s.States(x.mirror)
		_, agreed := states.Later()
		out.Disputed = out.Disputed || !agreed
		if x.inUse() != at {
			out.WavesElsewhere = append(out.WavesElsewhere, x.mirror)
		}
		out.Shut = cmp.Or(out.Shut, string(x.applied.Load().Shut))
		for c := range out.Clusters {
			out.Clusters[c].Unfenced = out.Clusters[c].Unfenced || x.awaitsFailback(sites.Cluster(c), states[c])
		}
	}
	slices.Sort(out.WavesElsewhere)
	return out
}

// awaitsFailback reports whether any partition on cluster c waits for an operator's failback. That happens after clients have left c
// without a planned switch, because c may then have diverged records. st is the switch state from c's ledger. That ledger calls c the
// destination, and the other cluster the source.
func (d *driver) awaitsFailback(c sites.Cluster, st epoch.Switch) bool {
	if !st.Unfenced || st.Side != epoch.SideSource {
		return false // The clients are on c, or they have left it with a planned switch.
	}

	return slices.ContainsFunc(d.Halves[c.Other()].Partitions(d.mirror), func(onOther *ledger.Partition) bool {
		onC := d.Halves[c].View.Partition(onOther.Topic, onOther.Partition)
		switch {
		case onOther.Mark() <= 0 || !onOther.Stopped():
			return false // No switch has failed the partition over on the other cluster.
		case onC == nil:
			return true // Nothing has been mirrored into the partition on c yet.
		}

		// Mark says when a switch last ordered the partition's failover or failback, as a sequence number of the switch's states. It is 0
		// if an operator gave the order. st.Keep is the sequence number at which the clients left c. A partition whose last order is not
		// newer than that stays STOPPED until an operator fails it back.
		return onC.Record != nil && onC.Stopped() && onC.Mark() <= st.Keep
	})
}

// lastMove returns the sequence number of the newest `switch --lost` in c's ledger that may have moved clients, or 0. newest is the number
// of the newest `switch --lost`, whether or not it moved clients.
func (s *Service) lastMove(c sites.Cluster, newest int64) int64 {
	if n, _ := noMoveSwitchNote.Value(s.Halves[c].View, s.Whole); n.Seq == newest {
		// The ledger records that the newest `switch --lost` has moved no client, so return the earlier one. Without such a record, the
		// newest one is assumed to have moved clients.
		return n.Moved
	}
	return newest
}

// NoMoveNote returns the ledger entry which records that a `switch --lost` moves no client, because the clients are on cluster c already.
// seq is the sequence number of that switch, and before is the number of the previous `switch --lost` in c's ledger. The result is nil if
// this instance's front was passing clients to neither cluster.
func (s *Service) NoMoveNote(c sites.Cluster, seq, before int64) *ledger.Note {
	if s.driver(s.Whole).applied.Load().Shut != "" {
		return nil
	}
	return noMoveSwitchNote.New(s.Whole, noMoveSwitch{seq, s.lastMove(c, before)})
}

// servedNote holds when a front last passed clients to the ledger's own cluster.
var servedNote = ledger.Declare[time.Time]("served", ledger.PerLedger, "82ef4e8a")

func (s *Service) lastServed(c sites.Cluster) time.Time {
	// an unreadable note gives the zero time, as if the cluster had not been used
	at, _ := servedNote.Value(s.Halves[c].View, s.Whole)
	return at
}

// InUse returns the cluster that a wave's clients use, as far as this instance knows. If the name is not a wave's, InUse returns the
// cluster of the whole mirror's clients.
func (s *Service) InUse(wave string) sites.Cluster {
	if d := cmp.Or(s.driver(wave), s.driver(s.Whole)); d != nil {
		return d.inUse()
	}
	return sites.First
}

func (d *driver) inUse() sites.Cluster {
	s := d.States(d.mirror)
	if c, ok := s.Later(); ok {
		return s.ClientsPer(c)
	}
	return d.applied.Load().At
}

// EachStates yields the switch states in both ledgers, for the mirror and for each of its waves. It does not block.
func (s *Service) EachStates(yield func(sites.States) bool) {
	for _, name := range *s.allNames.Load() {
		if !yield(s.States(name)) {
			return
		}
	}
}

// Ready returns nil if the clients of the mirror or of any wave can work through this instance. A planned switch doesn't cause an error,
// because it only makes clients wait.
func (s *Service) Ready() (err error) {
	for _, d := range slices.Backward(*s.drivers.Load()) {
		switch e := d.applied.Load(); {
		case e.Shut != "":
			err = fmt.Errorf("the front is shut: %s", e.Shut)
		case !s.Halves[e.At].View.Fresh():
			err = fmt.Errorf("the ledger of cluster %s has not been read to its end within the last %s", s.Names[e.At], timing.Lease)
		default:
			return nil
		}
	}
	return err
}
