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
	// Mark is the sequence number of the switch state in which a switch gave the command, or 0. If a switch keeps a partition read-only, an
	// operator's command for that partition inherits the number. Clients write to the other cluster, so the partition must stay read-only
	// while the command is pending, and also if the command is refused.
	Mark int64
	// Prepared is set on a switch's failover command that must not be carried out until the switch is decided. Earlier releases treat such
	// a command like any other failover command of that switch.
	Prepared bool
	Lost     bool // Lost is set if the prepared failover belongs to a switch that expects no response from the source.

	rawText string // rawText is the stored text, if encoding the fields above would give a different text.
}

// SwitchOrigin returns the origin of a command that a switch gives while its state has the sequence number seq.
func SwitchOrigin(seq int64) Origin { return Origin{Verb: VerbSwitch, Mark: seq} }

// PreparedOrigin returns the origin of a failover command that may be carried out only after a switch is decided. seq is the sequence
// number of the switch's state FENCED.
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
