package epoch

// Side names one of a mirror's two clusters.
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

// SwitchStep says how far an attempt to move the clients has come.
type SwitchStep uint8

// These are the steps, in their order.
const (
	SwitchSettled SwitchStep = iota // no attempt is under way
	SwitchArmed                     // the instances are asked whether they take part
	SwitchFenced                    // the fronts pass nothing on
	SwitchHeld                      // the other side has everything, and neither side takes writes
)

// Switch says which cluster a mirror's fronts show. The zero value is FREE: they show the source.
//
// Every change raises Seq by one. If several changes have the same Seq, the first in the ledger counts. So an attempt
// is either pointed or given up, never both (W8).
type Switch struct {
	Seq     int64      `json:"seq"`
	Attempt int64      `json:"attempt"`
	Side    Side       `json:"side"` // where the clients are; an attempt leads to the other side
	Step    SwitchStep `json:"step"`
	Lost    bool       `json:"lost,omitempty"` // the attempt expects no answer from the source
	// Raise is added to the source's leader epochs, for clients that have seen the destination's higher ones (W11).
	Raise int32 `json:"raise,omitempty"`
	// Keep is the highest mark of partitions that may hold records which the source lacks. Only an operator starts them.
	Keep int64 `json:"keep,omitempty"`
	// Leader is the id of the source cluster if the Lockstep there decides, and LeaderSeq is that Lockstep's Seq.
	Leader    string `json:"leader,omitempty"`
	LeaderSeq int64  `json:"leaderSeq,omitempty"`
	// Only an installation at two sites sets these. Claim is the Seq at which this ledger last declared the other cluster
	// lost. Unfenced says that the clients have left this cluster without a fence, so nothing is cut before an operator asks.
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

// Settled reports whether no attempt is under way.
func (s Switch) Settled() bool { return s.Step == SwitchSettled }

// Next returns the next state on the way to the other side. Every instance must have acknowledged ARMED and FENCED
// before the state after it is written, or one that has missed the switch would keep its clients on the source (W6).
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

// GiveUp ends an attempt and leaves the clients where they are. Any instance may write it, unless there is a Leader.
func (s Switch) GiveUp() Switch {
	s.Seq++
	s.Step = SwitchSettled
	s.Lost = false
	return s
}

// SourceLost replaces any attempt, and any leader, by an attempt that needs no source. If the clients are on the
// destination already, the result is settled.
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

// Follow takes over the state of the Lockstep in front of the source, whose mirror runs in the opposite direction. While that
// one decides about the switch it is the leader, and leader is its cluster's id. theirs is its state, in which source and
// destination are swapped. Follow returns false for a state that is not news, and for a leader that disagrees about where the
// clients are.
func (s Switch) Follow(leader string, theirs Switch) (Switch, bool) {
	side := theirs.Side.Other()

	// This side takes a leader only when that one begins an attempt, and while it has no attempt or leader of its own.
	invited := s.Leader == "" && s.Settled() && theirs.Step == SwitchArmed
	// Both must agree on where the clients are, unless this side has never stored a state.
	agrees := s.Seq == 0 || s.Side == side
	joins := invited && agrees
	if !joins && (s.Leader != leader || theirs.Seq <= s.LeaderSeq) {
		return s, false // The sender is not this side's leader, or the state is an old one, which would set the switch back.
	}

	if s.Side == SideDestination && side == SideSource && s.Step != SwitchHeld {
		s.Keep = s.Seq // the clients have left without a fence
	}
	s.Seq++
	s.Attempt = theirs.Attempt
	s.Side = side
	s.Step = theirs.Step
	s.Leader = leader
	s.LeaderSeq = theirs.Seq
	return s, true
}

// Passes reports whether an instance's fronts pass requests on to the cluster Side. The instance must have registered in the
// ledger, so that switches wait for it. leased says that it has read the ledger lately.
//
// While no attempt is under way that doesn't matter, because none can go on without this instance's acknowledgement. In ARMED
// it does, because the attempt may have reached FENCED meanwhile, in which requests must wait.
func (s Switch) Passes(leased bool) bool { return s.Settled() || (s.Step == SwitchArmed && leased) }

// Writable reports whether clients may write to a STOPPED partition. A switch marks each partition that it fails over with its
// Seq at that time. mark is that number, or 0 if an operator failed the partition over. It makes the result right even if s is
// older than the partition's state.
func (s Switch) Writable(mark int64) bool {
	switch {
	case s.Step >= SwitchFenced:
		return false // In FENCED and HELD the last records are copied and compared, and a write now could be left behind.
	case mark == 0:
		return true // An operator's failover opens the partition for writes, whichever cluster the fronts show.
	}
	// The switch that stopped the partition must have brought the clients here, and s must not be older than that stop.
	return s.Side == SideDestination && s.Seq >= mark
}

// Restarts reports whether a STOPPED partition is to be mirrored again without an operator's failback, because its clients are
// on the source. mark is as for Writable.
func (s Switch) Restarts(mark int64) bool {
	if !s.Settled() || s.Side != SideSource {
		return false // The clients use the destination, or an attempt is under way.
	}
	// A partition with a mark up to Keep may hold records that the source lacks. A failback would cut them, so only an operator
	// may ask for it. A mark above Seq comes from a switch that s doesn't know yet.
	return s.Keep < mark && mark <= s.Seq
}
