package verdict

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file has the verdict's rules for topics that are to be detached with unchanged offsets. The rules cover the time from the fill until
// the last client has stopped using Lockstep.

// These are the kinds of problems with topics that are to be detached with unchanged offsets.
const (
	KindFill    = "fill"
	KindRoom    = "room"
	KindClients = "clients"
)

// countRoom warns if a partition may not be able to keep its offsets at a detach. A detach can let the offsets that clients see jump
// forward to the broker's offsets, but not backward. So the fill gives the broker's offsets a head start over the source's, which is called
// room. Each hole in the source's log uses up some room. The warning appears when little or no room is left.
func (c *LedgerCounts) countRoom(e PartitionFacts) {
	if e.Fill == nil || e.Detach != "" || e.Fill.InProgress(e.Partition) {
		return
	}
	c.countShift(e)
	t := problem.Problem{Kind: KindRoom, Command: problem.Run("detach --check --topic", e.Topic)}
	switch lead, known := e.Lead(); {
	case known && lead < 0:
		t.Title = "without room for holes"
		t.Cause = "the source's log had more holes than same_offsets left room for, so a detach would have to change them"
		t.Advise("Before the failover, %s makes a new copy with room.", problem.Run("recopy --topic", e.Topic))
		if e.Fill.AwaitsRoom(e.Log.Open(), lead) {
			t.Remedy = "Lockstep is finding out whether it can mend that by itself. " + t.Remedy
		}
	case known && e.Fill.LowOnRoom(lead) && NeedsMeasuring(e.Partition):
		t.Title = "with little room for holes left"
		t.Cause = "there is room for " + plural.Of(lead, "more transaction marker") +
			"; after that a detach would have to change the offsets"
		t.Advise("Switch soon, or give the topic new room with %s.", problem.Run("recopy --topic", e.Topic))
	default:
		return
	}
	if NeedsMeasuring(e.Partition) {
		t.Command = problem.Run("describe --topic", e.Topic)
	}
	c.Findings.Add("partition", nameOf(e.Partition), t)
}

// applyDetached replaces the verdict once every topic is detached. The new verdict says whether clients still use Lockstep.
func (res *Result) applyDetached(f *Facts) {
	if f.Clients == nil || res.State != FailedOver {
		return
	}
	detached := StateLabel("", ledger.Detached)
	for _, m := range res.Mirrors {
		for state, n := range m.States {
			if state != detached && n > 0 {
				return
			}
		}
	}
	if slices.ContainsFunc(res.Troubles, func(t problem.Problem) bool { return t.Kind == KindDetach || t.Blocks }) {
		return
	}
	c := f.Clients
	res.Clients = c.Clients
	res.Advice = ""
	res.Command = nil
	var caveat, login string
	if f.Swapped {
		caveat = " Swapped logins work only through Lockstep, so each client needs its login at this cluster."
		login = " and their login at this cluster"
	}
	say := func(detail, next string) { res.setHeadline(IsMoved, "Detached", detail, Step{Text: next + caveat}) }
	switch idle := f.Now.Sub(c.Left); {
	case len(c.Clients) > 0:
		say("Lockstep still has "+plural.Of(len(c.Clients), "client"), "Move the clients below to the brokers.")
		res.Troubles = append(res.Troubles, problem.Problem{
			Kind:  KindClients,
			Title: plural.Of(len(c.Clients), "client") + " still here",
			Cause: clientList(c.Clients),
			Count: len(c.Clients),
			Remedy: "Restart them with the brokers' address" + login +
				". First see which of them must wait:",
			Command: problem.Run("detach --check"),
		})
	case len(c.Silent) > 0 || c.Left.IsZero():
		say("it is not known yet who comes through Lockstep", "Look again when all instances are running.")
	case idle < clientnote.IdlePeriod:
		say(fmt.Sprintf("no client for %s; after %s without one, Lockstep can be switched off",
			Duration(Age(c.Left, f.Now)), Duration(clientnote.IdlePeriod.Seconds())), "Wait that long, and look again.")
	default:
		res.Dispensable = true
		say("Lockstep can be switched off, because it has had no client for "+Duration(idle.Round(time.Second).Seconds()),
			"End all instances, unless a client that runs rarely still has their address.")
	}
}

// clientList formats the first few clients for a message. The client ids are quoted, because clients can choose any text as their id.
func clientList(clients []clientnote.Client) string {
	const maxClients = 8
	var names []string
	for _, c := range clients[:min(len(clients), maxClients)] {
		names = append(names, problem.Name(c.ID, 60)+" at "+c.Host)
	}
	if len(clients) > maxClients {
		names = append(names, fmt.Sprintf("and %d more, which --json lists", len(clients)-maxClients))
	}
	return strings.Join(names, ", ")
}
