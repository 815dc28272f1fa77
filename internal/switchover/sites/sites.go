// Package sites decides which cluster the clients use in an installation at two sites. It does no I/O.
//
// Each of the two clusters has a ledger with an [epoch.Switch], in which that cluster is the destination. A switch stores each state first
// in the ledger of the cluster that the clients move to, and then copies the state to the other ledger. A planned switch can't continue
// without those copies. A `switch --lost` continues without them. The code calls it a claim, because the operator declares that the other
// cluster is lost.
//
// Each state contains the newest sequence number of the other ledger that its writer had read (LeaderSeq). So two states always show which
// of them is later, however long ago they were read. The only exception is two claims that were made without knowledge of each other.
package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// Cluster identifies one of an installation's two clusters: 0 is the cluster on which the clients begin, and 1 is the other cluster.
type Cluster int

// These are the clusters, in the order of the configuration.
const (
	First Cluster = iota
	Second
)

// Other returns the opposite cluster.
func (c Cluster) Other() Cluster { return 1 - c }

// Side returns the value by which a front refers to the cluster: the first cluster is the source, and the second is the destination.
func (c Cluster) Side() epoch.Side { return epoch.Side(c) }

// States holds the state of one mirror's switch as it was last read from each cluster's ledger. Its methods work out which cluster the
// clients use, and which state to store next. A ledger that has not been read counts as empty.
type States [2]epoch.Switch

// hasSeenOther reports whether the instance that wrote the state in c's ledger had read the other ledger's current state.
func (s States) hasSeenOther(c Cluster) bool { return s[c].LeaderSeq >= s[c.Other()].Seq }

// hasUnseenClaim reports whether c's ledger has a `switch --lost` that the other ledger has not recorded.
func (s States) hasUnseenClaim(c Cluster) bool { return s[c].Claim > s[c.Other()].LeaderSeq }

// Behind reports whether the state that was read from c's ledger is too old: the other ledger refers to a later state of c's ledger. Then
// either the read is outdated, or c's ledger has been lost.
func (s States) Behind(c Cluster) bool { return s[c].Seq < s[c.Other()].LeaderSeq }

// ClientsPer returns the cluster that the clients use according to c's ledger alone.
func (s States) ClientsPer(c Cluster) Cluster {
	if s[c].Side == epoch.SideDestination {
		return c
	}
	return c.Other()
}

// Later returns the cluster whose ledger has the later state, which is the state that applies. ok is false if the ledgers disagree and
// neither state is later.
func (s States) Later() (c Cluster, ok bool) {
	// The first rule that fits one of the clusters decides (W25).
	for _, later := range []func(Cluster) bool{
		// The writer of c's state had read the other ledger's state.
		s.hasSeenOther,
		// c's state is an original, and the other ledger's state is only a copy.
		func(c Cluster) bool { return s[c].Leader == "" && s[c.Other()].Leader != "" },
		// Only c's ledger has a `switch --lost` that the other ledger has not recorded.
		func(c Cluster) bool { return s.hasUnseenClaim(c) && !s.hasUnseenClaim(c.Other()) },
		// Both ledgers say that the clients are on c, and no `switch --lost` is about to move them to the other cluster.
		func(c Cluster) bool {
			return s.ClientsPer(c) == c && s.ClientsPer(c.Other()) == c && !s[c.Other()].Lost
		},
	} {
		for _, c := range []Cluster{Second, First} {
			if later(c) {
				return c, true
			}
		}
	}
	return 0, false
}

// MayHaveClients reports whether clients may be on cluster c. c's own ledger must say that they are, and the other ledger must not be known
// to have a later state.
func (s States) MayHaveClients(c Cluster) bool {
	later, ordered := s.Later()
	if s[c].Seq <= 0 || s.ClientsPer(c) != c {
		return false // c's ledger has no state (Seq counts from 1), or says that the clients are on the other cluster.
	}
	return !ordered || later == c
}

// Covers reports whether a mirror's state in one ledger also applies to a wave that only the other ledger has split off. own is the
// mirror's state in the ledger without the wave. mirror and wave are the states in the other ledger.
//
// If mirror and wave have the clients on different clusters, the wave was switched separately, and the ledger of own has lost that switch.
// The exception is a `switch --lost`, which moves all waves. The other ledger copies such a switch for the mirror and for the wave in
// separate writes, so the two states can differ for a moment.
func Covers(own, mirror, wave epoch.Switch) bool {
	return wave.Side == mirror.Side || own.Claim > min(mirror.LeaderSeq, wave.LeaderSeq)
}

// InitialState returns the first state of the first cluster's ledger. Once the second ledger has a copy of this state, an empty ledger
// shows that its cluster has been replaced.
func InitialState() epoch.Switch { return epoch.Switch{Seq: 1, Side: epoch.SideDestination} }

// Agreed reports whether both ledgers say that the clients are on c, and that no switch is under way.
func (s States) Agreed(c Cluster) bool {
	if _, ordered := s.Later(); !ordered {
		return false // Neither ledger has the later state, so the clients' location is in dispute.
	}

	settled := s[c].Settled() && s[c.Other()].Settled()
	return settled && s.ClientsPer(c) == c && s.ClientsPer(c.Other()) == c
}

// Arm returns the first state of a planned switch to the cluster to, for that cluster's ledger. Both ledgers must agree that the clients
// are on the other cluster.
func (s States) Arm(to Cluster) epoch.Switch { return s.lead(to, s[to].Next()) }

// Claim returns the first state of a `switch --lost` to the cluster to, for that cluster's ledger. If that ledger already has the clients
// on its own cluster, the state also ends the switch. now is the time in milliseconds.
func (s States) Claim(to Cluster, now int64) epoch.Switch {
	next := s.lead(to, s[to].SourceLost())
	if s[to].Seq == 0 {
		// this ledger may replace a lost one, so start above any sequence number that the other ledger still refers to
		next.Seq = max(next.Seq, now)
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

// Copy returns the state that c's ledger must store to follow the other ledger. leader is the other cluster's name. Copy returns false if
// there is nothing to copy. A copied state never moves clients to c, because only a switch prepares c's topics for them.
func (s States) Copy(c Cluster, leader string) (epoch.Switch, bool) {
	own := s[c]
	theirs := s[c.Other()]
	side := theirs.Side.Other()
	switch later, ordered := s.Later(); {
	case !ordered:
		return own, false // Neither ledger has the later state, which only an operator can resolve (W25).
	case later == c:
		return own, false // This ledger has the later state.
	case theirs.Seq == 0:
		return own, false // The other ledger is empty.
	case theirs.Leader != "" && !s.Behind(c):
		// Only a copy has a Leader. So the other ledger's state was copied from c's ledger, which still has the original or a later state.
		return own, false
	}

	// The clients begin on the first cluster, so an empty ledger on that cluster means that they are still there.
	initial := c == First && own.Seq == 0
	hasClients := own.Side == epoch.SideDestination || initial
	if side == epoch.SideDestination && (!hasClients || s.Behind(c)) {
		// The copy would move the clients to c, or c's ledger has lost states and doesn't show where the clients were.
		return own, false
	}

	// The copied state moves the clients away from c. In HELD, the other cluster has all records. If c's ledger has not reached HELD, c may
	// have diverged records, and Unfenced is set. Keep is set too, so that the partitions that have failed over so far stay STOPPED until
	// an operator requests a failback. That failback truncates the diverged records.
	if hasClients && side == epoch.SideSource {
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

// Raise returns what a front adds to the leader epochs of the cluster in use, according to c's ledger. Clients would ignore metadata with
// lower epochs than they have seen on the other cluster (W11). The special cases are for states from the older form of the configuration,
// which has a separate Lockstep for each cluster. That form only ever raised the first cluster's epochs.
func (s States) Raise(c Cluster) int32 {
	own := s[c]
	theirs := s[c.Other()]
	// The older form never set Claim. Leader is empty in an original state, and set in a copy.
	ledWithoutClaim := own.Leader == "" && own.Claim == 0
	copyOrEmpty := own.Leader != "" || own.Seq == 0
	switch {
	case c == Second && own.Side == epoch.SideDestination && ledWithoutClaim:
		// The clients are on the second cluster. The older form may have stored this state, and then its Raise is meant for the first
		// cluster.
		return 0
	case c == First && theirs.Side == epoch.SideSource && copyOrEmpty:
		// The second ledger has sent the clients back to the first cluster. In the older form, only the second ledger may have the Raise.
		return max(own.Raise, theirs.Raise)
	default:
		return own.Raise
	}
}
