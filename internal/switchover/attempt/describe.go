package attempt

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/proof"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// This file says in words what the cluster that clients go to has.

const noTopic = "It has no topic of its own."

// told returns what the arrival has found so far.
func (a *arrival) told() arrived {
	got := a.arrived
	if got.Instance = a.s.ID; a.st.Lost {
		return got
	}
	var parts []*ledger.Partition
	for _, of := range a.moving {
		for _, p := range of {
			parts = append(parts, a.newest(p))
		}
	}
	got.Warnings = append(warnings(a.found), a.Warnings...)
	stop, assurance, rest := plural.Of(len(parts), "partition")+" failed over", "", a.rest(parts)
	switch {
	case len(a.m.Waves.Waves()) > 0 && len(parts)+len(a.without) == 0:
		stop = noTopic
	case len(got.Warnings) > 0:
		stop += "; the warnings say what stays behind."
	case a.concluded && a.found.Whole():
		stop, assurance = stop+" at the last record.", " "+a.found.Assurance()
	default:
		stop += " at the last record."
	}
	if a.opened > timing.ArrivalWait {
		rest += fmt.Sprintf(" The last busy partition took writes %v after the clients had moved.", a.opened.Round(100*time.Millisecond))
	}
	got.Data, got.Facts = stop+assurance+rest, stop+rest
	return got
}

// toldUnless is told, unless a step has failed. The findings speak of clients that have moved, and the error names the gravest.
func (a *arrival) toldUnless(err error) arrived {
	if err != nil {
		return a.arrived
	}
	return a.told()
}

func warnings(r proof.Result) (all []string) {
	for _, f := range r.Findings() {
		all = append(all, f.Warning())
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
			a.Warnings = append(a.Warnings, plural.Of(n, "partition")+" could not fail over or had mirrored nothing; `lockstep describe` shows which")
		}
	}
	a.Data += a.rest(parts)
	a.Facts = a.Data
	kept := proof.Evidence{Listed: true} // by the mirror, before the source was lost
	for name, again := range a.s.orphans(a.m.Mirror) {
		kept.Topics = append(kept.Topics, proof.Topic{Name: name, Gone: !again, Replaced: again, Foretold: again})
	}
	a.Warnings = slices.Concat(a.Warnings, warnings(proof.Judge(kept)))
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
