package ledger

import (
	"cmp"
	"strings"
)

// These are the verbs that no operator gives.
const (
	VerbSwitch = "switch" // a switch has given the command or the order
	VerbFence  = "fence"  // a switch has given the order behind its fence
)

// Origin says who has given a [Command] or a [StopOrder], and for which switch. It is stored as one text (see codec_texts.go).
type Origin struct {
	Verb string // one word, such as stop
	Who  string // any text by which an operator is known; a switch has none
	// Mark is the Seq of the state in which a switch gave the command, or 0. An operator's command keeps the mark of a partition
	// that a switch holds. That partition must stay read-only while the command waits, and if it is refused, because the clients
	// write to the other cluster.
	Mark int64
	// Prepared says that a switch's stop waits for the attempt's decision. Earlier releases take it for any stop of that switch.
	Prepared bool
	Lost     bool // the prepared stop is that of an attempt which expects no answer from the source

	odd string // the stored text, if the fields above would be written differently
}

// Marked returns the origin of a command that a switch gives in the state seq.
func Marked(seq int64) Origin { return Origin{Verb: VerbSwitch, Mark: seq} }

// Preparing returns the origin of a stop that may follow the decision of the attempt whose fence has the state seq.
func Preparing(seq int64, lost bool) Origin {
	return Origin{Verb: VerbSwitch, Mark: seq, Prepared: true, Lost: lost}
}

// Named returns the origin as people read it, with another name for its verb.
func (o Origin) Named(verb string) string { return verb + o.String()[len(o.Verb):] }

// Requester names who gave the command, which may be nil. It is only for people.
func (c *Command) Requester() string {
	switch {
	case c == nil:
		return "an operator"
	case c.By.Verb == VerbSwitch:
		return "a switch"
	}
	who := strings.TrimPrefix(c.By.Named(""), " ")
	return cmp.Or(strings.TrimPrefix(who, "by "), "an operator") // the sentence around it has its own "by"
}
