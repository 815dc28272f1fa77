package ledger

import (
	"cmp"
	"strings"
)

// [Origin.Verb] has one of these values if a command was given by a switch rather than by an operator.
const (
	VerbSwitch = "switch" // a switch gave the command or the [FailoverOrder]
	VerbFence  = "fence"  // A switch gave the [FailoverOrder] while the fronts were making requests wait.
)

// Origin identifies the operator or the switch that gave a [Command] or a [FailoverOrder], such as a request to fail a partition over. It
// is stored in the ledger as one text (see codec_texts.go).
type Origin struct {
	Verb string // one word, such as "stop"
	Who  string // any text that identifies the operator; empty for a switch
	// Mark is the sequence number that a switch's state had when the switch gave the command, or 0.
	//
	// After a switch has moved the clients to the other cluster, the partition is read-only here. Lockstep recognises such a partition by
	// the Mark of its newest command. So an operator's later command inherits the Mark. The partition then stays read-only while that
	// command is pending, or if it is refused.
	Mark int64
	// Prepared is set on a failover command that a switch gives in advance. The command must not be carried out until the switch has
	// decided to move the clients. Earlier releases treat such a command like any other failover command of that switch.
	Prepared bool
	Lost     bool // Lost is set together with Prepared if the switch expects no response from the source (--lost).

	rawText string // rawText is the stored text, if encoding the fields above would give a different text.
}

// SwitchOrigin returns the [Origin] that identifies a switch as the sender of a command, such as a request to fail over. The ledger numbers
// a switch's states consecutively, and seq is the number of the current state.
func SwitchOrigin(seq int64) Origin { return Origin{Verb: VerbSwitch, Mark: seq} }

// PreparedOrigin returns the [Origin] (the sender) for a failover command that a switch stores before it has decided to move the clients.
// The command may be carried out only after that decision. seq is the sequence number of the switch's state FENCED.
func PreparedOrigin(seq int64, lost bool) Origin {
	return Origin{Verb: VerbSwitch, Mark: seq, Prepared: true, Lost: lost}
}

// Named returns who gave a command, as a text for display. The given verb replaces the text's first word, so that "stop ann@host" can
// become "failover ann@host".
func (o Origin) Named(verb string) string { return verb + o.String()[len(o.Verb):] }

// Requester returns who gave the command, for use in messages only. c may be nil.
func (c *Command) Requester() string {
	switch {
	case c == nil:
		return "an operator"
	case c.By.Verb == VerbSwitch:
		return "a switch"
	}
	who := strings.TrimPrefix(c.By.Named(""), " ")
	return cmp.Or(strings.TrimPrefix(who, "by "), "an operator") // The caller's message already contains the word "by".
}
