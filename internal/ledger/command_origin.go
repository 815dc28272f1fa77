package ledger

import (
	"cmp"
	"strings"
)

// These values of [Origin.Verb] come from a switch, never from an operator.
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
	// An operator's command inherits this number if a switch is keeping the partition read-only, because the clients write to the other
	// cluster. The number keeps the partition read-only while the operator's command is pending, and also if the command is refused.
	Mark int64
	// Prepared is set on a failover command that a switch gives in advance. The command must not be carried out until the switch has
	// decided to move the clients. Earlier releases treat such a command like any other failover command of that switch.
	Prepared bool
	Lost     bool // Lost is set together with Prepared if the switch expects no response from the source (--lost).

	rawText string // rawText is the stored text, if encoding the fields above would give a different text.
}

// SwitchOrigin returns the origin of a command that a switch gives while its state has the sequence number seq.
func SwitchOrigin(seq int64) Origin { return Origin{Verb: VerbSwitch, Mark: seq} }

// PreparedOrigin returns the origin of a failover command that a switch gives in advance. The command may be carried out only after the
// switch has decided to move the clients. seq is the sequence number of the switch's state FENCED.
func PreparedOrigin(seq int64, lost bool) Origin {
	return Origin{Verb: VerbSwitch, Mark: seq, Prepared: true, Lost: lost}
}

// Named returns the origin's text for display, with its verb replaced by the given word.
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
