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

// This file builds the texts that describe the data on the cluster that the clients move to, and the causes of delays.

const noTopic = "It has no topic of its own."

// result returns what the failover has found so far. The parameter is the error of a failed step, or nil. After an error, result omits the
// findings from comparing the source with its copy. Their wording would wrongly say that the clients have moved, and the error already
// describes the most serious finding.
func (a *switchFailover) result(failed error) failoverResult {
	got := a.failoverResult
	got.Instance = a.s.ID
	if a.st.Lost || failed != nil {
		return got
	}
	var parts []*ledger.Partition
	for _, of := range a.moving {
		for _, p := range of {
			parts = append(parts, a.afterFailover(p))
		}
	}
	got.Warnings = append(findingWarnings(a.found, &got.Commands), a.Warnings...)
	summary := plural.Of(len(parts), "partition") + " failed over"
	assurance := ""
	rest := a.groupsAndTxnsText(parts)
	switch {
	case len(a.m.Waves.Waves()) > 0 && len(parts)+len(a.skipped) == 0:
		summary = noTopic
	case len(got.Warnings) > 0:
		summary += "; the warnings say what stays behind."
	case a.concluded && a.found.Complete():
		summary = summary + " at the last record."
		assurance = " " + a.found.Assurance()
	default:
		summary += " at the last record."
	}
	if a.writableAfter > timing.FailoverWait {
		rest += fmt.Sprintf(" The last busy partition took writes %v after the clients had moved.",
			a.writableAfter.Round(100*time.Millisecond))
	}
	got.Data = summary + assurance + rest
	got.Facts = summary + rest
	return got
}

// findingWarnings returns a warning for each reason why records may be missing. It adds the commands that the warnings mention to commands.
func findingWarnings(r completeness.Result, commands *problem.Commands) (all []string) {
	for _, reason := range r.Reasons() {
		p := r.AfterMove(reason)
		all = append(all, strings.TrimSuffix(p.Cause+": "+p.Remedy, ": "))
		commands.Add(p.Named...)
	}
	return all
}

// describeLoss writes the texts about what a switch from a lost source may have lost. It must be called after the partitions have failed
// over.
func (a *switchFailover) describeLoss() {
	parts := a.failedOver()
	if len(a.m.Waves.Waves()) > 0 && len(a.busyPartitions()) == 0 {
		a.Data = strings.TrimSpace(noTopic + " " + a.zeroLossText)
	} else {
		a.Data = plural.Of(len(parts), "partition") + " failed over. " + a.lossSummary(parts)
		if n := len(a.commands) - len(parts); n > 0 {
			a.Warnings = append(a.Warnings, a.Commands.Sprintf("%s could not fail over or had mirrored nothing; %s shows which",
				plural.Of(n, "partition"), problem.Run("describe")))
		}
	}
	a.Data += a.uncopiedText(parts) + a.groupsAndTxnsText(parts)
	a.Facts = a.Data
	kept := completeness.Evidence{Listed: true} // the mirror listed the topics before the source was lost
	for name, again := range a.s.topicsDeletedOnSource(a.m.Mirror) {
		kept.Topics = append(kept.Topics, completeness.Topic{Name: name, Gone: !again, Replaced: again, Warned: again})
	}
	a.Warnings = slices.Concat(a.Warnings, findingWarnings(completeness.Judge(kept), &a.Commands))
}

// groupsAndTxnsText returns the report's sentences about groups and open transactions. Each sentence begins with a space.
func (a *switchFailover) groupsAndTxnsText(parts []*ledger.Partition) (text string) {
	open := map[int64]bool{}
	for _, p := range parts {
		if p.Stopped() {
			for _, t := range p.Record.Left.Open {
				open[t.Producer] = true
			}
		}
	}
	if g := a.groups; g != nil && g.Unknown == 0 && g.InSync+g.NotInSync > 0 {
		text += fmt.Sprintf(" Groups with their last known offsets: %d of %d.", g.InSync, g.InSync+g.NotInSync)
	}
	if len(open) > 0 {
		text += fmt.Sprintf(" Open transactions that their producers must repeat: %d.", len(open))
	}
	return text
}

// stalledError returns the error for a partition that a switch has waited for in vain. The error includes the partition's state and the
// mirror's backlog. So stalledError must be called before the switch is given up, because clients then write again and mirroring resumes,
// which changes both.
func (s *switchLeader) stalledError(mirror string, k partkey.Key, what string) error {
	progress := s.Progress(mirror)
	if behind, t := progress.Obstacle(k.String()); t != nil && t.Cause != "" {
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

// backlogHint returns a hint for a switch that has failed to copy a backlog in time. The hint repeats what the gates reported about that
// backlog before the switch. It covers two causes that the switch's own error can't show:
//
//   - The mirror was limited by max_bytes_per_second. A switch suspends this limit, so the limit is no longer visible.
//   - In a switch back, a separate Lockstep installation at the source does the copying. The switch times out before that installation can
//     report the cause.
func (a *attempt) backlogHint() (text string) {
	a.updateReport(func(r *switchover.Report) {
		if r.CurrentStep != "catch up" || r.Check == nil {
			return
		}
		i := slices.IndexFunc(r.Check.Gates, func(g switchover.Gate) bool {
			switch {
			case g.CatchUpMillis <= 0:
				return false // Only a gate about a backlog estimates the time for catching up.
			case g.Limited:
				return true // max_bytes_per_second had slowed the mirror down.
			}
			// In a switch back, a separate installation at the source does the copying, and this gate is its warning of a backlog.
			return r.Back && g.Level != switchover.OK
		})
		if i >= 0 {
			text = ". Before the switch, " + r.Check.Gates[i].Text
		}
	})
	return text
}
