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

// This file describes an installation at two sites.

// stayedNote holds the newest claim that has moved no client. A claim is a `switch --lost`, and is known by the number (Seq) of the state
// that it has stored.
var stayedNote = ledger.Declare[stayed]("switch-stayed", ledger.PerMirror, "14f2fcff")

type stayed struct {
	Claim int64 `json:"claim"`
	Moved int64 `json:"moved,omitempty"` // the last one before it that may have moved some
}

// thereAndBack is the number of states that two planned switches take. Clients can't have left and returned within fewer.
const thereAndBack = 2 * int64(epoch.SwitchHeld+1)

// Sites asks no cluster.
func (s *Service) Sites() switchover.Sites {
	states := s.States(s.Whole)
	at := s.InUse(s.Whole)
	out := switchover.Sites{InUse: s.Names[at]}
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		x := switchover.Site{Name: s.Names[c], Readable: s.Halves[c].View.Fresh(), Served: s.served(c)}
		if states[c].Claim > states[c.Other()].LeaderSeq {
			x.Claimed = s.Stored(s.Whole, c).At
		}
		moved := s.lastMove(c, states[c].Claim)
		broughtByClaim := moved > 0 && states.Says(c) == c
		if broughtByClaim && states[c].Settled() && x.Readable {
			// A `switch --lost` has moved clients to this cluster, its ledger still has them there, and no switch is under way. The status
			// then names the fronts that have not acknowledged the move (Silent), because they may still serve the lost cluster.
			x.FailedOver = !x.Claimed.IsZero() && states[c].Seq-moved < thereAndBack
			acks := s.Halves[c].View.SwitchAcks(s.Whole)
			// This instance has read the claim, even if its front is shut and has acknowledged nothing.
			x.Silent = slices.DeleteFunc(s.FrontIDs(s.Whole), func(id string) bool { return acks[id].Seq >= moved || id == s.ID })
		}
		x.Emptied = x.Readable && states[c].Seq == 0 && states.Behind(c)
		out.Clusters[c] = x
	}
	for _, x := range *s.drivers.Load() {
		states := s.States(x.mirror)
		_, agreed := states.Later()
		out.Disputed = out.Disputed || !agreed
		if x.inUse() != at {
			out.Apart = append(out.Apart, x.mirror)
		}
		out.Shut = cmp.Or(out.Shut, string(x.effect.Load().Shut))
		for c := range out.Clusters {
			out.Clusters[c].Unfenced = out.Clusters[c].Unfenced || x.awaitsFailback(sites.Cluster(c), states[c])
		}
	}
	slices.Sort(out.Apart)
	return out
}

// awaitsFailback reports whether a partition on cluster c waits for an operator's failback. That is so after clients have left c without a
// planned switch (Unfenced), because c may then have records that the other cluster lacks. st is the state in c's ledger, which calls the
// other cluster the source.
func (d *driver) awaitsFailback(c sites.Cluster, st epoch.Switch) bool {
	if !st.Unfenced || st.Side != epoch.SideSource {
		return false // The clients have not left c in that way, or are back on c.
	}

	return slices.ContainsFunc(d.Halves[c.Other()].Partitions(d.mirror), func(there *ledger.Partition) bool {
		here := d.Halves[c].View.Partition(there.Topic, there.Partition)
		switch {
		case there.Mark() <= 0 || !there.Stopped():
			return false // No switch has failed it over on the other cluster.
		case here == nil:
			return true // Nothing has been mirrored into it on c yet.
		}

		// Mark is the number of the switch's state that has given the partition its newest command, or 0 for an operator's command. Up to
		// Keep, the command is from before the clients left, so the partition stays STOPPED until an operator starts it.
		return here.Record != nil && here.Stopped() && here.Mark() <= st.Keep
	})
}

// lastMove returns the newest claim in c's ledger that may have moved clients, or 0. newest is the newest of all.
func (s *Service) lastMove(c sites.Cluster, newest int64) int64 {
	if n, _ := stayedNote.Value(s.Halves[c].View, s.Whole); n.Claim == newest { // without the note, any claim counts
		return n.Moved
	}
	return newest
}

// Stayed returns the note for a claim that moves nobody and follows another in c's ledger. It is nil if the front was shut.
func (s *Service) Stayed(c sites.Cluster, claim, before int64) *ledger.Note {
	if s.driver(s.Whole).effect.Load().Shut != "" {
		return nil
	}
	return stayedNote.New(s.Whole, stayed{claim, s.lastMove(c, before)})
}

// servedNote holds when a front last showed the ledger's own cluster.
var servedNote = ledger.Declare[time.Time]("served", ledger.PerLedger, "82ef4e8a")

func (s *Service) served(c sites.Cluster) time.Time {
	at, _ := servedNote.Value(s.Halves[c].View, s.Whole) // a note that can't be read vouches for nothing
	return at
}

// InUse returns the cluster that has the clients of a wave, as far as this instance knows. For any other name it returns that of
// the mirror's own clients.
func (s *Service) InUse(wave string) sites.Cluster {
	if d := cmp.Or(s.driver(wave), s.driver(s.Whole)); d != nil {
		return d.inUse()
	}
	return sites.First
}

func (d *driver) inUse() sites.Cluster {
	s := d.States(d.mirror)
	if c, ok := s.Later(); ok {
		return s.Says(c)
	}
	return d.effect.Load().At
}

// EachStates yields what both ledgers say of the mirror, and of each of its waves. It does not block.
func (s *Service) EachStates(yield func(sites.States) bool) {
	for _, name := range *s.named.Load() {
		if !yield(s.States(name)) {
			return
		}
	}
}

// Ready returns nil if the clients of the mirror or of any wave can work through this instance. A planned switch only lets them wait.
func (s *Service) Ready() (err error) {
	for _, d := range slices.Backward(*s.drivers.Load()) {
		switch e := d.effect.Load(); {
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
