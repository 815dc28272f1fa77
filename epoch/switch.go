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
	// Keep protects diverged records from an automatic failback. When the clients leave this cluster before all its records are copied,
	// Keep is set to the current Seq. A partition that a switch failed over at that Seq or earlier may then be failed back only by an
	// operator.
	Keep int64 `json:"keep,omitempty"`
	// Leader is set if each cluster has its own Lockstep installation, and the installation at the source decides about the switch. It is
	// then the source's cluster id, and LeaderSeq is the Seq in the source's ledger. Otherwise Leader is empty.
	Leader    string `json:"leader,omitempty"`
	LeaderSeq int64  `json:"leaderSeq,omitempty"`
	// Claim and Unfenced are set only in an installation at two sites. Claim is the Seq of the last switch in which an operator declared
	// the other cluster lost (--lost).
	//
	// Unfenced says that the clients have left this cluster without their requests having waited in the state FENCED. This cluster may then
	// have diverged records, so no failback truncates its logs until an operator requests that.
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

// GiveUp returns the state in which the switch is abandoned and the clients stay on their cluster. Any instance may write that state. The
// exception is a switch about which the source's Lockstep installation decides (s.Leader is set).
func (s Switch) GiveUp() Switch {
	s.Seq++
	s.Step = SwitchSettled
	s.Lost = false
	return s
}

// SourceLost returns the state after an operator has declared the source lost. Any switch that is under way is abandoned, and the source's
// Lockstep installation no longer decides about switches (Leader is cleared). If the clients use the source, the result begins a new switch
// to the destination. If they use the destination already, they stay there.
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

// Follow returns s updated to match theirs, the switch state of a second Lockstep installation. That installation runs at the source and
// decides about the switch. It mirrors in the opposite direction, so source and destination are reversed in theirs. The parameter leader is
// the id of that installation's cluster.
//
// Follow returns false if theirs is not newer than the state that s last adopted. It also returns false if s doesn't follow that
// installation yet, and the two states disagree about which cluster the clients use.
func (s Switch) Follow(leader string, theirs Switch) (Switch, bool) {
	side := theirs.Side.Other()

	// s may begin to follow another Lockstep installation only at the start of that installation's switch. s must not follow any
	// installation yet, and must have no switch of its own under way.
	canAcceptLeader := s.Leader == "" && s.Settled() && theirs.Step == SwitchArmed
	// Both states must agree on which cluster the clients use, unless no local state was ever stored.
	agrees := s.Seq == 0 || s.Side == side
	acceptsLeader := canAcceptLeader && agrees
	if !acceptsLeader && (s.Leader != leader || theirs.Seq <= s.LeaderSeq) {
		return s, false // The sender is not the leader of s, or its state is an old one, which would set the switch back.
	}

	if s.Side == SideDestination && side == SideSource && s.Step != SwitchHeld {
		// The clients have left the destination before all its records were copied (HELD), so it may have diverged records. Keep prevents
		// an automatic failback from truncating them.
		s.Keep = s.Seq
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
// so that switches wait for it. The parameter leased is true if the instance has read the ledger recently.
//
// If s shows no switch under way, leased doesn't matter: no switch can get beyond ARMED until this instance has acknowledged that state. If
// s is ARMED, the instance may have acknowledged it, and the switch may since have reached FENCED, in which requests must wait. So leased
// is then required.
func (s Switch) Passes(leased bool) bool { return s.Settled() || (s.Step == SwitchArmed && leased) }

// Writable reports whether clients may write to a STOPPED partition. If a switch caused the partition's failover, failoverSeq is the
// sequence number (Seq) that the switch state had at that time. If an operator caused it, failoverSeq is 0. Writable compares failoverSeq
// with s.Seq, so the result is right even if s is older than the failover.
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

// Restarts reports whether a STOPPED partition is to be failed back automatically, because its clients use the source. If a switch caused
// the partition's failover, failoverSeq is the sequence number (Seq) that the switch state had at that time. If an operator caused it,
// failoverSeq is 0.
func (s Switch) Restarts(failoverSeq int64) bool {
	if !s.Settled() || s.Side != SideSource {
		return false // The clients use the destination, or a switch is under way.
	}
	// s.Keep is the Seq at which the clients last left this cluster before all its records were copied. A partition that was failed over by
	// then may have diverged records. A failback would truncate them, so only an operator may request it. A failoverSeq above s.Seq means
	// that s is outdated.
	return s.Keep < failoverSeq && failoverSeq <= s.Seq
}
