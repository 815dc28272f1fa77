// Package sites decides where the clients of an installation at two sites are. It does no I/O.
//
// Each of the two clusters has a ledger with an [epoch.Switch], in which that cluster is the destination. The ledger of the
// cluster that clients go to leads an attempt, and the other one stores copies of its states. A planned attempt can't go
// on without those copies. A claim is an attempt that does without them, because the other cluster is said to be lost.
//
// Each state names the newest Seq of the other ledger that its writer knew (LeaderSeq). So two states always tell which
// is the later one, however old either reading is. Only two claims that knew nothing of each other have no order.
package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// Cluster is 0 for the cluster on which the clients begin, and 1 for the other.
type Cluster int

// These are the clusters, in the order of the configuration.
const (
	First Cluster = iota
	Second
)

// Other returns the opposite cluster.
func (c Cluster) Other() Cluster { return 1 - c }

// Side returns the cluster's name at the front, which is that of the second cluster's mirror.
func (c Cluster) Side() epoch.Side { return epoch.Side(c) }

// States holds what was last read from each cluster's ledger. A ledger that has not been read counts as empty.
type States [2]epoch.Switch

// knows reports whether c's state was written in the knowledge of the other one.
func (s States) knows(c Cluster) bool { return s[c].LeaderSeq >= s[c.Other()].Seq }

// claims reports whether c's ledger holds a claim of which the other one knows nothing.
func (s States) claims(c Cluster) bool { return s[c].Claim > s[c.Other()].LeaderSeq }

// Behind reports whether the other ledger knows of a later state in c's than was read. Unless the reading is old, c's
// ledger has been lost.
func (s States) Behind(c Cluster) bool { return s[c].Seq < s[c.Other()].LeaderSeq }

// Says returns the cluster on which the clients are according to c's ledger alone.
func (s States) Says(c Cluster) Cluster {
	if s[c].Side == epoch.SideDestination {
		return c
	}
	return c.Other()
}

// Later returns the cluster whose ledger counts. ok is false if the two disagree and neither is the later one.
func (s States) Later() (c Cluster, ok bool) {
	// The first rule that fits one of the clusters decides (W25).
	for _, later := range []func(Cluster) bool{
		// Its state was written in the knowledge of the other one.
		s.knows,
		// It has led its state itself, and the other state is only a copy.
		func(c Cluster) bool { return s[c].Leader == "" && s[c.Other()].Leader != "" },
		// It alone holds a claim that the other ledger does not know.
		func(c Cluster) bool { return s.claims(c) && !s.claims(c.Other()) },
		// Both ledgers have the clients on it, and the other one is not about to take them with a claim.
		func(c Cluster) bool { return s.Says(c) == c && s.Says(c.Other()) == c && !s[c.Other()].Lost },
	} {
		for _, c := range []Cluster{Second, First} {
			if later(c) {
				return c, true
			}
		}
	}
	return 0, false
}

// MayHave reports whether clients may be on c: its own ledger says so, and the other ledger is not known to be the later one.
func (s States) MayHave(c Cluster) bool {
	later, ordered := s.Later()
	if s[c].Seq <= 0 || s.Says(c) != c {
		return false // c's ledger has no state (Seq counts from 1), or has the clients on the other cluster.
	}
	return !ordered || later == c
}

// Covers reports whether the mirror's state in one ledger also stands for a wave that is cut out only in the other ledger. mirror
// and wave are the states there. If they are apart, the wave has moved by itself, and the first ledger has lost that. But a claim
// takes all waves along, and the other ledger copies it for the mirror and for the wave one after the other.
func Covers(own, mirror, wave epoch.Switch) bool {
	return wave.Side == mirror.Side || own.Claim > min(mirror.LeaderSeq, wave.LeaderSeq)
}

// Start returns the first state of the first cluster's ledger. Once the second has copied it, an empty ledger shows that
// its cluster has been replaced.
func Start() epoch.Switch { return epoch.Switch{Seq: 1, Side: epoch.SideDestination} }

// Agreed reports whether both ledgers have the clients on c, and are settled, which means that no switch is under way.
func (s States) Agreed(c Cluster) bool {
	if _, ordered := s.Later(); !ordered {
		return false // Neither ledger is the later one, so the clients' place is in dispute.
	}

	settled := s[c].Settled() && s[c.Other()].Settled()
	return settled && s.Says(c) == c && s.Says(c.Other()) == c
}

// Arm begins a planned attempt in the ledger of to. The ledgers must have agreed on the other cluster.
func (s States) Arm(to Cluster) epoch.Switch { return s.lead(to, s[to].Next()) }

// Claim begins an attempt in the ledger of to that needs no other cluster. It is settled at once if that ledger has the
// clients already. now is the time in milliseconds.
func (s States) Claim(to Cluster, now int64) epoch.Switch {
	next := s.lead(to, s[to].SourceLost())
	if s[to].Seq == 0 {
		next.Seq = max(next.Seq, now) // the other ledger may know states of a lost predecessor
	}
	next.Claim = next.Seq
	next.Raise = s.Raise(to)
	if !next.Settled() {
		next.Raise = max(next.Raise, s.Raise(to.Other()))
	}
	return next
}

func (s States) lead(c Cluster, next epoch.Switch) epoch.Switch {
	own := s[c]
	theirs := s[c.Other()]
	next.Seq = max(own.Seq, theirs.LeaderSeq) + 1
	next.Attempt = max(own.Attempt, theirs.Attempt) + 1
	next.Leader = ""
	next.LeaderSeq = max(own.LeaderSeq, theirs.Seq)
	return next
}

// Copy returns the state with which c's ledger follows the other one, whose cluster is named leader. It returns false
// if there is nothing to follow. A copy never brings clients to a cluster, because only an attempt prepares its topics.
func (s States) Copy(c Cluster, leader string) (epoch.Switch, bool) {
	own := s[c]
	theirs := s[c.Other()]
	side := theirs.Side.Other()
	switch later, ordered := s.Later(); {
	case !ordered:
		return own, false // Neither ledger is the later one, which only an operator can settle (W25).
	case later == c:
		return own, false // This ledger has the later state.
	case theirs.Seq == 0:
		return own, false // The other ledger is empty.
	case theirs.Leader != "" && !s.Behind(c):
		return own, false // Only a copy has a Leader. The other state is a copy of one of this ledger's, which has not been lost.
	}

	// The clients begin on the first cluster, so an empty ledger there has them too.
	initial := c == First && own.Seq == 0
	here := own.Side == epoch.SideDestination || initial
	if side == epoch.SideDestination && (!here || s.Behind(c)) {
		return own, false // The copy would bring the clients here, or this ledger lacks states and can't tell.
	}

	// The copy takes the clients away from c. Unless c's ledger has reached HELD, in which the other cluster has everything, c may have
	// records that the other one lacks (Unfenced). Keep then makes the partitions that were failed over up to this state stay STOPPED until
	// an operator asks for a failback, which cuts those records.
	if here && side == epoch.SideSource {
		own.Unfenced = own.Step != epoch.SwitchHeld
		if own.Unfenced {
			own.Keep = own.Seq
		}
	}

	own.Seq = max(own.Seq, theirs.LeaderSeq) + 1
	own.Attempt = max(own.Attempt, theirs.Attempt)
	own.Side = side
	own.Step = theirs.Step
	own.Lost = false
	own.Raise = s.Raise(c.Other())
	own.Leader = leader
	own.LeaderSeq = theirs.Seq
	return own, true
}

// Raise returns what, by c's ledger, a front adds to the leader epochs of the cluster with the clients. Clients would ignore metadata with
// lower epochs than they have seen on the other cluster (W11). The exceptions are for states from the older form of the configuration, with
// a separate Lockstep for each cluster. There, only the first cluster's epochs were ever raised.
func (s States) Raise(c Cluster) int32 {
	own := s[c]
	theirs := s[c.Other()]
	// The older form made no claims. Leader is empty in a state that this ledger has led, and set in a copy.
	ledWithoutClaim := own.Leader == "" && own.Claim == 0
	copyOrEmpty := own.Leader != "" || own.Seq == 0
	switch {
	case c == Second && own.Side == epoch.SideDestination && ledWithoutClaim:
		// The clients are on the second cluster. The older form may have stored this state, and meant its raise for the first cluster.
		return 0
	case c == First && theirs.Side == epoch.SideSource && copyOrEmpty:
		// The second ledger has sent the clients back to the first cluster. In the older form, it may be the only one that has the raise.
		return max(own.Raise, theirs.Raise)
	default:
		return own.Raise
	}
}
