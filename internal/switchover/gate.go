package switchover

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Level is the severity of a gate's result: the gate passes, warns, or refuses the switch.
type Level string

// These are the levels.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	No      Level = "no"
)

// Gate is the JSON form of the result of one check before a switch, with an explanation and a remedy for the operator. A check describes
// what is wrong as problems, and only [GateOf] builds a Gate from them. Write a Gate directly only if its level is OK.
type Gate struct {
	Name   string `json:"name"`
	Level  Level  `json:"level"`
	Text   string `json:"text"`
	Remedy string `json:"remedy,omitempty"`
	// Commands lists the commands that Text and Remedy suggest.
	Commands    problem.Commands `json:"commands,omitempty"`
	Unforceable bool             `json:"firm,omitempty"` // the gate refuses the switch even with --force
	// Transient means that the cause of the refusal ends by itself, so a switch waits instead of failing.
	Transient bool `json:"passing,omitempty"`
	// LostClusterResponds means that the operator has declared the clients' current cluster lost (--lost), although that cluster still
	// responds.
	LostClusterResponds bool `json:"answers,omitempty"`
	// Broken lists the partitions that a forced switch doesn't wait for.
	Broken []string `json:"broken,omitempty"`
	// Replaced lists the topics for which this gate warns that the source has deleted and re-created them. A switch is given up if it finds
	// a re-created topic that is not in this list.
	Replaced []string `json:"replaced,omitempty"`
	// Unknowns lists what the gate could not find out. Text and the check's Verdict mention each item.
	Unknowns []string `json:"-"`
	Measurements
}

// Measurements are the figures that a gate has measured, such as the mirror's lag. They are used to estimate how long a switch would take.
type Measurements struct {
	RoundTripMicros int64 `json:"round_trip_us,omitempty"` // the round-trip time to one of the clusters
	Behind          int64 `json:"behind,omitempty"`        // offsets that are not mirrored yet
	// CatchUpMillis is the time that the mirror needs to copy BehindBytes. It is based on BytesPerSecond if that rate was measured, and
	// otherwise on an assumed rate.
	BehindBytes    int64 `json:"behind_bytes,omitempty"`
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	CatchUpMillis  int64 `json:"catch_up_ms,omitempty"`
	Limited        bool  `json:"limited,omitempty"` // the mirror runs at max_bytes_per_second, a limit that a switch suspends
	// TransactionalIDs is the number of transactional ids that the switch must describe while clients wait. OpenMillis is the age of the
	// oldest open transaction.
	TransactionalIDs int64 `json:"transactional_ids,omitempty"`
	OpenMillis       int64 `json:"open_ms,omitempty"`
	RebalanceMillis  int64 `json:"rebalance_ms,omitempty"` // how long the destination delays a new group's first rebalance
}

// GateOf builds a gate from problems of the same kind. The kind becomes the gate's name. Problems that block the switch must come first.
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

// Warn returns a gate that warns, but doesn't refuse the switch.
func Warn[S problem.Sentence](name, cause string, remedy S) Gate {
	p := problem.Problem{Kind: name, Cause: cause}
	p.Advise("%s", remedy)
	return GateOf(p)
}

// NotKnown returns the gate for a check that could not get its result. The gate warns, but doesn't refuse the switch. The argument what
// completes the sentence "it is not known …".
func NotKnown(name, what string, err error, remedy string) Gate {
	return GateOf(problem.Problem{Kind: name, Unknown: what, Cause: fmt.Sprintf("it is not known %s (%v)", what, err), Remedy: remedy})
}

// UnknownClientGates returns a warning that lists what is not known about the clients, or nil if unknowns is empty. It is used by `switch
// --lost`. That command queries no cluster about the clients, so it can only repeat what earlier checks have left open.
func UnknownClientGates(unknowns []string) []Gate {
	if len(unknowns) == 0 {
		return nil
	}
	g := Warn("clients", problem.NotKnown(unknowns),
		problem.Say("look at %s after the switch, which names the clients that are refused", problem.Run("status")))
	g.Unknowns = unknowns
	return []Gate{g}
}

// GainedRightsGates returns a gate that lists the rights that users would gain on the destination, or nil if gains is empty. It is used by
// `switch --lost`. That command can't read the source's ACLs, so gains comes from an earlier comparison of the clusters' ACLs.
func GainedRightsGates(gains []problem.Problem) []Gate {
	if len(gains) == 0 {
		return nil
	}
	g := GateOf(gains...)
	g.Name = "rights"
	return []Gate{g}
}

// Refuse returns a gate that refuses the switch, unless the operator adds --force.
func Refuse[S problem.Sentence](name, cause string, remedy S) Gate {
	g := Warn(name, cause, remedy)
	g.Level = No
	return g
}

// RefuseEvenForced returns a gate that refuses the switch even with --force.
func RefuseEvenForced[S problem.Sentence](name, cause string, remedy S) Gate {
	g := Refuse(name, cause, remedy)
	g.Unforceable = true
	return g
}

// Obstacle returns the first gate that keeps a switch from beginning, or nil.
func Obstacle(gates []Gate, force bool) *Gate {
	for i, g := range gates {
		if g.Level == No && (g.Unforceable || !force) {
			return &gates[i]
		}
	}
	return nil
}

// Commands returns all commands that the gates suggest, which include the commands in a check's Verdict.
func Commands(gates []Gate) (all problem.Commands) {
	for _, g := range gates {
		all.Add(g.Commands...)
	}
	return all
}

// Unknowns returns everything that the gates could not find out, without duplicates.
func Unknowns(gates []Gate) (unknowns []string) {
	for _, g := range gates {
		unknowns = append(unknowns, g.Unknowns...)
	}
	return problem.Distinct(unknowns)
}

// ReadySentence returns the first sentence of a check's Verdict when the gates allow the clients to move to the named cluster.
func ReadySentence(to string, gates []Gate) string {
	return "Ready to switch: yes, to " + to + problem.UnknownsSuffix(Unknowns(gates)) + "."
}

// RefusedTransiently reports whether the switch is refused, and every cause of the refusal ends by itself. c may be nil.
func (c *Check) RefusedTransiently(force bool) bool {
	if c == nil || Obstacle(c.Gates, force) == nil {
		return false // Nothing refuses the switch.
	}

	lasting := slices.DeleteFunc(slices.Clone(c.Gates), func(g Gate) bool { return g.Transient })
	return Obstacle(lasting, force) == nil
}

// Command returns the command line of a switch, for messages that suggest one.
func Command(mirror string, flags ...string) problem.Command {
	return problem.Run("switch --mirror", mirror).With(flags...)
}

// Quote makes a name that a client has chosen safe to show in a message.
func Quote(name string) string { return problem.Name(name, 100) }

// FirstFew formats the first few names of a list for a message.
func FirstFew(names []string) string { return problem.ListFirst(names, 3) }

// Unavailable returns the error for a request that may succeed a moment later.
func Unavailable(err error) error {
	return control.ErrorOf(control.Unavailable, err).Advise("look at %s, then run it again", problem.Run("status"))
}
