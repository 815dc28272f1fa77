// Package sites decides which cluster the clients use in an installation at two sites. It does no I/O.
//
// Each of the two clusters has a ledger, which stores the state of the switch (an [epoch.Switch]). Each ledger calls its own cluster the
// destination. A switch stores each state first in the ledger of the cluster that the clients move to, and then copies the state to the
// other ledger. A planned switch can't continue without those copies. A `switch --lost` continues without them. The code calls it a claim,
// because the operator declares that the other cluster is lost.
//
// Each ledger numbers its states. An instance that writes a state also stores the last number that it has read in the other ledger
// (LeaderSeq). So two states always show which of them is more recent, however long ago they were read. The only exception is two claims
// that were made without knowledge of each other.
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

// hasSeenOther reports whether the switch state in c's ledger was written with knowledge of the switch state that the other ledger has now.
func (s States) hasSeenOther(c Cluster) bool { return s[c].LeaderSeq >= s[c.Other()].Seq }

// hasUnseenClaim reports whether c's ledger has a `switch --lost` that the other ledger has not recorded.
func (s States) hasUnseenClaim(c Cluster) bool { return s[c].Claim > s[c.Other()].LeaderSeq }

// Behind reports whether the state that was read from c's ledger is too old: the other ledger refers to a later state of c's ledger. Then
// either the read is outdated, or c's ledger has been lost.
func (s States) Behind(c Cluster) bool { return s[c].Seq < s[c.Other()].LeaderSeq }

// ClientsPer returns the cluster that the clients use, going only by the switch state in the given cluster's ledger.
func (s States) ClientsPer(c Cluster) Cluster {
	if s[c].Side == epoch.SideDestination {
		return c
	}
	return c.Other()
}

// Later returns the cluster whose ledger has the more recent switch state. That state is the one that applies. ok is false if the ledgers
// disagree, and it can't be determined which state is more recent.
func (s States) Later() (c Cluster, ok bool) {
	// The first rule that fits one of the clusters decides (W25).
	for _, later := range []func(Cluster) bool{
		// The writer of c's state had read the other ledger's state.
		s.hasSeenOther,
		// A switch writes each state to one ledger, and then repeats it in the other with Leader set. Here c's ledger has a state of the
		// first kind, and the other ledger only a repeated one.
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

// MayHaveClients reports whether clients may be on cluster c. The result is true if the switch state in c's own ledger says that they are,
// unless the other ledger's state is known to be more recent.
func (s States) MayHaveClients(c Cluster) bool {
	later, ordered := s.Later()
	if s[c].Seq <= 0 || s.ClientsPer(c) != c {
		return false // c's ledger has no state (Seq counts from 1), or says that the clients are on the other cluster.
	}
	return !ordered || later == c
}

// Covers reports whether a wave may share its mirror's switch state in ledger A, when the wave has a state of its own only in ledger B. The
// first argument is the mirror's state in A. The other two are the mirror's and the wave's states in B.
//
// If the two states in B have the clients on different clusters, the wave was switched separately, and A has lost that switch. The result
// is then false. The exception is a `switch --lost` in A, which moves all waves. B copies such a switch for the mirror and for the wave in
// separate writes, so its two states can differ for a moment.
func Covers(own, mirror, wave epoch.Switch) bool {
	return wave.Side == mirror.Side || own.Claim > min(mirror.LeaderSeq, wave.LeaderSeq)
}

// InitialState returns the switch state of a new installation, for the ledger of the cluster on which the clients begin. The state is then
// copied to the other ledger, so that both ledgers have one. If a ledger is found empty later, its cluster must have been replaced.
func InitialState() epoch.Switch { return epoch.Switch{Seq: 1, Side: epoch.SideDestination} }

// Agreed reports whether both ledgers say that the clients are on c, and that no switch is under way.
func (s States) Agreed(c Cluster) bool {
	if _, ordered := s.Later(); !ordered {
		return false // The ledgers disagree about where the clients are, and it can't be determined which is more recent.
	}

	settled := s[c].Settled() && s[c.Other()].Settled()
	return settled && s.ClientsPer(c) == c && s.ClientsPer(c.Other()) == c
}

// Arm returns the state ARMED, which begins a planned switch to the given cluster. The state is to be stored in that cluster's ledger.
// Beforehand, both ledgers must agree that the clients are on the cluster that the switch leaves.
func (s States) Arm(to Cluster) epoch.Switch { return s.lead(to, s[to].Next()) }

// Claim returns the state that begins a `switch --lost` to the given cluster. The state is to be stored in that cluster's ledger. If that
// ledger says that the clients are there already, nothing has to move, and the result has no switch under way. now is the time in
// milliseconds.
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

// Copy returns the switch state that cluster c's ledger must store to catch up with the other ledger, or false if there is none. The
// argument leader is the other cluster's name, which the result records as its origin. The result never moves clients to c, because only a
// switch prepares c's topics for them.
func (s States) Copy(c Cluster, leader string) (epoch.Switch, bool) {
	own := s[c]
	theirs := s[c.Other()]
	side := theirs.Side.Other()
	switch later, ordered := s.Later(); {
	case !ordered:
		// The ledgers disagree, and it can't be determined which is more recent. Only an operator can resolve that (W25).
		return own, false
	case later == c:
		return own, false // This ledger has the later state.
	case theirs.Seq == 0:
		return own, false // The other ledger is empty.
	case theirs.Leader != "" && !s.Behind(c):
		// The field Leader is set, so the other ledger's state was itself taken from c's ledger. c's ledger still has that state, or a more
		// recent one.
		return own, false
	}

	// The clients begin on the first cluster, so an empty ledger on that cluster means that they are still there.
	initial := c == First && own.Seq == 0
	hasClients := own.Side == epoch.SideDestination || initial
	if side == epoch.SideDestination && (!hasClients || s.Behind(c)) {
		// The other ledger says that the clients are on c, but c's own ledger doesn't confirm it, or has lost entries. Only a switch may
		// move clients to c.
		return own, false
	}

	// The new state moves the clients away from c. If c's ledger has reached HELD, the other cluster has all records. Otherwise c may have
	// diverged records, which the field Unfenced records.
	//
	// In that case, the field Keep makes c's failed-over partitions stay STOPPED. Their diverged records are truncated only when an
	// operator requests a failback.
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
// lower epochs than they have seen on the other cluster (W11).
//
// Normally the result is the value stored in c's ledger. But the ledgers may date from the older form of the configuration, in which each
// cluster has a separate Lockstep. That form only ever raised the epochs of the cluster on which the clients began.
func (s States) Raise(c Cluster) int32 {
	own := s[c]
	theirs := s[c.Other()]
	// These two conditions help to recognise states that were written under the older form of the configuration. That form never set the
	// field Claim. The field Leader is set only in a state that was taken over from the other ledger.
	ledWithoutClaim := own.Leader == "" && own.Claim == 0
	copyOrEmpty := own.Leader != "" || own.Seq == 0
	switch {
	case c == Second && own.Side == epoch.SideDestination && ledWithoutClaim:
		// The clients are on the second cluster, and this state may date from the older form of the configuration. In that form, own.Raise
		// applies only to the first cluster, so add nothing.
		return 0
	case c == First && theirs.Side == epoch.SideSource && copyOrEmpty:
		// According to the second cluster's ledger, the clients are back on the first cluster. The older form of the configuration may have
		// stored the value only in that ledger, so take the higher of the two.
		return max(own.Raise, theirs.Raise)
	default:
		return own.Raise
	}
}
