package epoch

// Side identifies one of a mirror's two clusters, the source or the destination. A switch uses it to store which cluster the clients use.
type Side uint8

// These are the sides. Clients begin on the source.
const (
	SideSource Side = iota
	SideDestination
)

// Other returns the opposite side.
func (s Side) Other() Side { return s ^ 1 }

// String is "source" or "destination".
func (s Side) String() string {
	if s == SideSource {
		return "source"
	}
	return "destination"
}

// SwitchStep is the stage that a switch of clients to the other cluster has reached: none under way, ARMED, FENCED or HELD.
type SwitchStep uint8

// These are the steps, in their order.
const (
	SwitchSettled SwitchStep = iota // no switch is under way
	SwitchArmed                     // every instance must acknowledge that it takes part in the switch
	SwitchFenced                    // the fronts make all requests wait
	SwitchHeld                      // the other cluster has all records, and neither cluster accepts writes
)

// Switch is the switch state of one mirror, as stored in the ledger: the cluster to which the fronts send clients, and the step of any
// switch that is under way. The zero value is FREE, in which clients use the source.
//
// Every change raises Seq by one. If several changes have the same Seq, only the first in the ledger is valid. So an attempt to switch is
// either completed or given up, never both (W8).
type Switch struct {
	Seq     int64      `json:"seq"`
	Attempt int64      `json:"attempt"`
	Side    Side       `json:"side"` // the cluster that the clients use; a switch moves them to the other cluster
	Step    SwitchStep `json:"step"`
	Lost    bool       `json:"lost,omitempty"` // the switch expects no response from the source (--lost)
	// Raise is added to the source's leader epochs, for clients that have seen the destination's higher ones (W11).
	Raise int32 `json:"raise,omitempty"`
	// Keep is a value of Seq. If a switch failed a partition over while Seq was at most Keep, the partition may have diverged records. Only
	// an operator may fail such a partition back.
	Keep int64 `json:"keep,omitempty"`
	// Leader is the id of the source cluster if the Lockstep at the source decides about the switch. LeaderSeq is the Seq in that
	// Lockstep's ledger.
	Leader    string `json:"leader,omitempty"`
	LeaderSeq int64  `json:"leaderSeq,omitempty"`
	// Claim and Unfenced are set only in an installation at two sites. Claim is the Seq at which the other cluster was last declared lost
	// in this ledger. Unfenced says that the clients have left this cluster without the state FENCED, in which their requests would have
	// waited. Nothing is then truncated until an operator requests it.
	Claim    int64 `json:"claim,omitempty"`
	Unfenced bool  `json:"unfenced,omitempty"`
}

// State returns FREE, ARMED, FENCED, HELD or POINTED.
func (s Switch) State() string {
	switch {
	case s.Step == SwitchArmed:
		return "ARMED"
	case s.Step == SwitchFenced:
		return "FENCED"
	case s.Step == SwitchHeld:
		return "HELD"
	case s.Side == SideDestination:
		return "POINTED"
	}
	return "FREE"
}

// Settled reports whether no switch is under way.
func (s Switch) Settled() bool { return s.Step == SwitchSettled }

// Next returns the next state on the way to the other cluster. Every instance must have acknowledged ARMED, and later FENCED, before the
// following state is written. Otherwise an instance that has missed the switch would keep its clients on the source (W6).
func (s Switch) Next() Switch {
	s.Seq++
	switch s.Step {
	case SwitchSettled:
		s.Step = SwitchArmed
		s.Attempt++
	case SwitchHeld:
		s.Step = SwitchSettled
		s.Side = s.Side.Other()
		s.Lost = false
	default:
		s.Step++
	}
	return s
}

// GiveUp returns the state in which the switch is abandoned and the clients stay on their cluster. Any instance may write that state,
// unless Leader is set.
func (s Switch) GiveUp() Switch {
	s.Seq++
	s.Step = SwitchSettled
	s.Lost = false
	return s
}

// SourceLost returns the state that begins a switch without the source. It replaces any switch that is under way, and clears Leader. If the
// clients use the destination already, no switch is under way in the result.
func (s Switch) SourceLost() Switch {
	s = s.GiveUp()
	s.Attempt++
	s.Leader = ""
	s.LeaderSeq = 0
	if s.Side == SideSource {
		s.Step = SwitchArmed
		s.Lost = true
	}
	return s
}

// Follow adopts the switch state of the Lockstep in front of the source, whose mirror runs in the opposite direction. That Lockstep is
// called the leader while it decides about the switch, and leader is its cluster's id. theirs is the leader's state, in which source and
// destination are reversed.
//
// Follow returns false if theirs is not newer than the last adopted state. It also returns false for a new leader that disagrees with s
// about which cluster the clients use.
func (s Switch) Follow(leader string, theirs Switch) (Switch, bool) {
	side := theirs.Side.Other()

	// A new leader is accepted only when it begins a switch, and only if s has neither a switch under way nor a leader.
	canAcceptLeader := s.Leader == "" && s.Settled() && theirs.Step == SwitchArmed
	// Both states must agree on which cluster the clients use, unless no local state was ever stored.
	agrees := s.Seq == 0 || s.Side == side
	acceptsLeader := canAcceptLeader && agrees
	if !acceptsLeader && (s.Leader != leader || theirs.Seq <= s.LeaderSeq) {
		return s, false // The sender is not the leader of s, or its state is an old one, which would set the switch back.
	}

	if s.Side == SideDestination && side == SideSource && s.Step != SwitchHeld {
		s.Keep = s.Seq // The clients have left the destination without the state HELD, so the destination may have diverged records.
	}
	s.Seq++
	s.Attempt = theirs.Attempt
	s.Side = side
	s.Step = theirs.Step
	s.Leader = leader
	s.LeaderSeq = theirs.Seq
	return s, true
}

// Passes reports whether an instance's fronts may forward requests to the cluster s.Side. The instance must have registered in the ledger,
// so that switches wait for it. leased says that the instance has read the ledger recently.
//
// While no switch is under way, leased doesn't matter, because no switch can proceed without this instance's acknowledgement. In ARMED,
// leased is required, because the switch may meanwhile have reached FENCED, in which requests must wait.
func (s Switch) Passes(leased bool) bool { return s.Settled() || (s.Step == SwitchArmed && leased) }

// Writable reports whether clients may write to a STOPPED partition. failoverSeq is the Seq at which a switch failed the partition over, or
// 0 if an operator did. With failoverSeq, the result is right even if s is older than the partition's state.
func (s Switch) Writable(failoverSeq int64) bool {
	switch {
	case s.Step >= SwitchFenced:
		return false // In FENCED and HELD, the last records are copied and compared, so a new write might not be copied.
	case failoverSeq == 0:
		return true // An operator's failover makes the partition writable, whichever cluster the fronts send clients to.
	}
	// The switch must have moved the clients to the destination, and s must not be older than the partition's failover.
	return s.Side == SideDestination && s.Seq >= failoverSeq
}

// Restarts reports whether a STOPPED partition is to be failed back automatically, because its clients use the source. failoverSeq is the
// Seq at which a switch failed the partition over, or 0 if an operator did.
func (s Switch) Restarts(failoverSeq int64) bool {
	if !s.Settled() || s.Side != SideSource {
		return false // The clients use the destination, or a switch is under way.
	}
	// A partition whose failoverSeq is at most Keep may have records that the source doesn't have. A failback would truncate these records,
	// so only an operator may request it. A failoverSeq above Seq comes from a switch that is newer than s.
	return s.Keep < failoverSeq && failoverSeq <= s.Seq
}
