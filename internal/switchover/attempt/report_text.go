package attempt

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// This file says in words what the cluster that clients go to has, and what has held it up.

const noTopic = "It has no topic of its own."

// told returns what the arrival has found so far. After a step that has failed, it leaves the findings out: they speak of clients
// that have moved, and the error names the gravest.
func (a *arrival) told(failed error) arrived {
	got := a.arrived
	got.Instance = a.s.ID
	if a.st.Lost || failed != nil {
		return got
	}
	var parts []*ledger.Partition
	for _, of := range a.moving {
		for _, p := range of {
			parts = append(parts, a.newest(p))
		}
	}
	got.Warnings = append(warnings(a.found, &got.Commands), a.Warnings...)
	stop := plural.Of(len(parts), "partition") + " failed over"
	assurance := ""
	rest := a.rest(parts)
	switch {
	case len(a.m.Waves.Waves()) > 0 && len(parts)+len(a.without) == 0:
		stop = noTopic
	case len(got.Warnings) > 0:
		stop += "; the warnings say what stays behind."
	case a.concluded && a.found.Whole():
		stop = stop + " at the last record."
		assurance = " " + a.found.Assurance()
	default:
		stop += " at the last record."
	}
	if a.opened > timing.ArrivalWait {
		rest += fmt.Sprintf(" The last busy partition took writes %v after the clients had moved.", a.opened.Round(100*time.Millisecond))
	}
	got.Data = stop + assurance + rest
	got.Facts = stop + rest
	return got
}

// warnings adds their commands to commands.
func warnings(r completeness.Result, commands *problem.Commands) (all []string) {
	for _, f := range r.Findings() {
		all = append(all, f.Warning())
		commands.Add(f.Commands...)
	}
	return all
}

// describeLoss follows the stops of a switch from a lost source.
func (a *arrival) describeLoss() {
	parts := a.taken()
	if len(a.m.Waves.Waves()) > 0 && len(a.partitions()) == 0 {
		a.Data = strings.TrimSpace(noTopic + " " + a.zeroLossText)
	} else {
		a.Data = plural.Of(len(parts), "partition") + " failed over. " + a.loss(parts)
		if n := len(a.commands) - len(parts); n > 0 {
			a.Warnings = append(a.Warnings, a.Commands.Sprintf("%s could not fail over or had mirrored nothing; %s shows which",
				plural.Of(n, "partition"), problem.Run("describe")))
		}
	}
	a.Data += a.uncopied(parts) + a.rest(parts)
	a.Facts = a.Data
	kept := completeness.Evidence{Listed: true} // by the mirror, before the source was lost
	for name, again := range a.s.orphans(a.m.Mirror) {
		kept.Topics = append(kept.Topics, completeness.Topic{Name: name, Gone: !again, Replaced: again, Foretold: again})
	}
	a.Warnings = slices.Concat(a.Warnings, warnings(completeness.Judge(kept), &a.Commands))
}

// rest returns the sentences about groups and transactions, each behind a space.
func (a *arrival) rest(parts []*ledger.Partition) (text string) {
	open := map[int64]bool{}
	for _, p := range parts {
		if p.Stopped() {
			for _, t := range p.Record.Left.Open {
				open[t.Producer] = true
			}
		}
	}
	if g := a.groups; g != nil && g.Unknown == 0 && g.InStep+g.NotInStep > 0 {
		text += fmt.Sprintf(" Groups with their last known offsets: %d of %d.", g.InStep, g.InStep+g.NotInStep)
	}
	if len(open) > 0 {
		text += fmt.Sprintf(" Open transactions that their producers must repeat: %d.", len(open))
	}
	return text
}

// heldUp is the error for a partition that an attempt has waited for in vain. It must be made before the attempt is
// given up, because the fence has made the backlog final, and the mirror starts anew afterwards.
func (s *leader) heldUp(mirror string, k partkey.Key, what string) error {
	progress := s.Progress(mirror)
	if behind, t := progress.Holds(k.String()); t != nil && t.Cause != "" {
		if amount := progress.Backlog.Amount(); amount != "" {
			what += " (the mirror lacks " + amount + ")"
		}
		what += ", because " + strings.TrimSuffix(t.Cause, ".")
		toDo := t.ToDo()
		if toDo.Words != "" {
			what += "; "
		}
		return problem.Errorf("%s %s%s", behind, what, toDo)
	}
	if p := s.View.Partition(k.Topic, k.Partition); p != nil && p.Record != nil {
		what += ", and stands in " + string(p.Record.State)
		if p.Record.Error != "" {
			what += " (" + p.Record.Error + ")"
		}
	}
	return problem.Errorf("%v %s; %s shows its state", k, what, problem.Run("describe --topic", k.Topic))
}

// backlogBefore returns what the check before the switch said about a backlog that the attempt has then failed to copy, if the error can't
// name the cause itself. A switch suspends max_bytes_per_second, so that limit no longer shows. On a switch back, a second Lockstep in
// front of the source does the copying, and its response comes too late.
func (a *attempt) backlogBefore() (text string) {
	a.note(func(r *switchover.Report) {
		if r.Doing != "catch up" || r.Check == nil {
			return
		}
		i := slices.IndexFunc(r.Check.Gates, func(g switchover.Gate) bool {
			switch {
			case g.CatchUpMillis <= 0:
				return false // Only a gate about a backlog estimates the time for catching up.
			case g.Limited:
				return true // max_bytes_per_second had slowed the mirror down.
			}
			return r.Back && g.Level != switchover.OK // On a switch back, the second Lockstep has warned of its backlog.
		})
		if i >= 0 {
			text = ". Before the switch, " + r.Check.Gates[i].Text
		}
	})
	return text
}
