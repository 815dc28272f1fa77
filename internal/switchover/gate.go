package switchover

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Level is a gate's result.
type Level string

// These are the levels.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	No      Level = "no"
)

// Gate is one condition for a switch. One that is not OK comes from [GateOf].
type Gate struct {
	Name   string `json:"name"`
	Level  Level  `json:"level"`
	Text   string `json:"text"`
	Remedy string `json:"remedy,omitempty"`
	// Commands are those that Text and Remedy name.
	Commands problem.Commands `json:"commands,omitempty"`
	Firm     bool             `json:"firm,omitempty"` // Force doesn't pass this No
	// Passing says that this No ends by itself, so a switch waits for that.
	Passing bool `json:"passing,omitempty"`
	// Answers says that the clients would leave a cluster as lost although it answers.
	Answers bool `json:"answers,omitempty"`
	// Broken are the partitions without which a forced switch goes on.
	Broken []string `json:"broken,omitempty"`
	// Replaced are the topics of which it warns that the source has created them again. Any other such topic ends an attempt.
	Replaced []string `json:"replaced,omitempty"`
	// Unknowns are those of its problems. Text and the check's Verdict tell them.
	Unknowns []string `json:"-"`
	Measures
}

// Measures are the findings of a gate that say how long a switch would take.
type Measures struct {
	RoundTripMicros int64 `json:"round_trip_us,omitempty"` // to one of the clusters
	Behind          int64 `json:"behind,omitempty"`        // offsets that are not mirrored yet
	// CatchUpMillis is the time for the BehindBytes. It rests on an assumed rate unless BytesPerSecond was measured.
	BehindBytes    int64 `json:"behind_bytes,omitempty"`
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	CatchUpMillis  int64 `json:"catch_up_ms,omitempty"`
	Limited        bool  `json:"limited,omitempty"` // the mirror is at max_bytes_per_second, which a switch lifts
	// TransactionalIDs are described behind the fence. OpenMillis is the age of the oldest open transaction.
	TransactionalIDs int64 `json:"transactional_ids,omitempty"`
	OpenMillis       int64 `json:"open_ms,omitempty"`
	RebalanceMillis  int64 `json:"rebalance_ms,omitempty"` // for which the destination lets a new group wait
}

// GateOf tells the problems of one kind, which names the gate. Those that block must come first.
func GateOf(found ...problem.Problem) Gate {
	var causes, remedies []string
	var commands problem.Commands
	for _, p := range found {
		causes = append(causes, p.Cause)
		remedies = append(remedies, commands.Keep(p.ToDo()))
	}
	g := Gate{Name: found[0].Kind, Level: Warning, Text: strings.Join(causes, "; "), Remedy: strings.Join(slices.Compact(remedies), "; ")}
	g.Commands = commands
	g.Unknowns = problem.Unknowns(found)
	if found[0].Blocks {
		g.Level = No
	}
	return g
}

// Warn returns a gate that lets a switch pass.
func Warn[S problem.Sentence](name, cause string, remedy S) Gate {
	p := problem.Problem{Kind: name, Cause: cause}
	p.Advise("%s", remedy)
	return GateOf(p)
}

// NotKnown returns the gate for a question that got no answer. It lets a switch pass. what ends the sentence "it is not known".
func NotKnown(name, what string, err error, remedy string) Gate {
	return GateOf(problem.Problem{Kind: name, Unknown: what, Cause: fmt.Sprintf("it is not known %s (%v)", what, err), Remedy: remedy})
}

// Unproven returns the gates of a failover, which asks no cluster about the clients, for what was unknown until then.
func Unproven(unknowns []string) []Gate {
	if len(unknowns) == 0 {
		return nil
	}
	g := Warn("clients", problem.NotKnown(unknowns),
		problem.Say("look at %s after the switch, which names the clients that are refused", problem.Run("status")))
	g.Unknowns = unknowns
	return []Gate{g}
}

// Gained returns the gates of a failover for the rights that users would gain, as far as that was known before.
func Gained(gains []problem.Problem) []Gate {
	if len(gains) == 0 {
		return nil
	}
	g := GateOf(gains...)
	g.Name = "rights"
	return []Gate{g}
}

// Object returns a gate that only --force passes.
func Object[S problem.Sentence](name, cause string, remedy S) Gate {
	g := Warn(name, cause, remedy)
	g.Level = No
	return g
}

// Never is an objection that --force does not pass.
func Never[S problem.Sentence](name, cause string, remedy S) Gate {
	g := Object(name, cause, remedy)
	g.Firm = true
	return g
}

// Obstacle returns the first gate that keeps a switch from beginning, or nil.
func Obstacle(gates []Gate, force bool) *Gate {
	for i, g := range gates {
		if g.Level == No && (g.Firm || !force) {
			return &gates[i]
		}
	}
	return nil
}

// Commands returns all that the gates name, and so a check's verdict.
func Commands(gates []Gate) (all problem.Commands) {
	for _, g := range gates {
		all.Add(g.Commands...)
	}
	return all
}

// Unknowns returns all that the gates could not find out.
func Unknowns(gates []Gate) (unknowns []string) {
	for _, g := range gates {
		unknowns = append(unknowns, g.Unknowns...)
	}
	return problem.Distinct(unknowns)
}

// Yes returns the first sentence of a check whose gates let the clients move to a cluster.
func Yes(to string, gates []Gate) string {
	return "Ready to switch: yes, to " + to + problem.But(Unknowns(gates)) + "."
}

// Passing reports whether a switch is refused only for states that pass by themselves. c may be nil.
func (c *Check) Passing(force bool) bool {
	if c == nil || Obstacle(c.Gates, force) == nil {
		return false // Nothing refuses the switch.
	}

	lasting := slices.DeleteFunc(slices.Clone(c.Gates), func(g Gate) bool { return g.Passing })
	return Obstacle(lasting, force) == nil
}

// Command suggests a switch.
func Command(mirror string, flags ...string) problem.Command {
	return problem.Run("switch --mirror", mirror).With(flags...)
}

// Quote makes a name that a client has chosen fit for a message.
func Quote(name string) string { return problem.Name(name, 100) }

// Some names the first few of a list.
func Some(names []string) string { return problem.Some(names, 3) }

// Unavailable is the error for a request that may work a moment later.
func Unavailable(err error) error {
	return control.ErrorOf(control.Unavailable, err).Advise("look at %s, then run it again", problem.Run("status"))
}
