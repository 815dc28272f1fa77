package twin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

func (r *run) switchLine() string {
	line := fmt.Sprintf("lockstep switch --mirror %s --max-pause %v --json", r.name, min(r.Patience/2, 10*time.Minute))
	switch {
	case r.Has(sites) && r.onNew:
		line += " --to old"
	case r.Has(sites):
		line += " --to new"
	case r.onNew:
		line += " --back"
	}
	return line
}

// retryWithAdvice repeats a switch or its check until it succeeds, and follows the advice of the gates and the verdicts between tries. A
// refusal is a fault at once if Lockstep has just reported that the switch is ready.
func (r *run) retryWithAdvice(ctx context.Context, what string, try func() (ok bool, g operator.CheckResult, why string)) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	r.undoFailovers(ctx, true)
	o, pauses := r.newOperator(), backoff.New(reactionTime/4, 2*reactionTime)
	tries := 0
	return poll(ctx, func() error {
		tries++
		readyBy, readyAt := r.whoSaysReady(ctx, tries == 1), time.Now()
		ok, g, why := try()
		if ok {
			return nil
		}
		if strings.Contains(why, "(--max-pause)") {
			return plot.Final(plot.Faultf("a switch hangs behind its fence", "%s", why))
		}
		if what == "the check" && tries == 1 && strings.Contains(why, "about to follow a command") {
			// This refusal is allowed: a peer that has just restarted is still undoing the failovers of a switch that was given up.
			readyBy = ""
		}
		if g.Ready && what == "the switch" {
			readyBy, readyAt = "the gates say", time.Now()
		}
		refused := !g.Ready || what == "the switch" // A check counts as refused only if its gates say so.
		if readyBy != "" && refused && !r.excusesRefusal(g, why, readyAt) {
			return plot.Final(plot.Faultf(readyBy+" ready, but "+what+" is refused", "%s", why))
		}
		problems := r.gateProblems(g)
		if len(problems) == 0 {
			problems = []problem{{r.processes[first], "the attempt", why, true}}
			if r.onNew {
				problems[0].at = r.processes[peer]
			}
		}
		troubles, err := r.verdictProblems(ctx)
		if err != nil {
			return err
		}
		err = o.followAdvice(ctx, append(troubles, problems...))
		if f, ok := errors.AsType[*plot.FaultError](err); ok {
			f.Kind = what + " stays refused by " + problems[0].kind
		}
		pauses.Sleep(ctx) // Back off, because each try costs far more than the usual poll.
		return err
	})
}

// whoSaysReady returns which of the check and the verdict has just called the current wave ready, as a phrase for messages. It returns ""
// if neither has.
func (r *run) whoSaysReady(ctx context.Context, firstTry bool) string {
	if firstTry && r.checkedStep > 0 && r.checkedStep == r.step-1 {
		return "the check says"
	}
	if v, err := r.verdictOf(ctx, r.mirroringProcess()); err == nil && v.State == "ready" && len(v.Troubles) == 0 {
		return "the verdict says"
	}
	return ""
}

// initialWatchTime is how long after the processes' first start a wave's switch may be refused because the fronts have not seen every group
// yet. The fronts watch their clients for 6 s, and begin a moment after the start.
const initialWatchTime = 8 * time.Second

// excusesRefusal reports whether a switch may be refused although it was called ready at readyAt. That is allowed if the refusal has a
// cause that no verdict covers:
//   - An operator has failed the topic over.
//   - Somebody has changed the topic or the group at the other cluster's brokers, and Lockstep may not have noticed yet.
//   - The topic was deleted so shortly before readyAt that only the switch's own query of the source could notice.
//   - The fronts have only just started, so the right order of the waves is not known yet.
func (r *run) excusesRefusal(g operator.CheckResult, why string, readyAt time.Time) bool {
	for _, one := range g.Gates {
		if one.Level == "no" {
			why += " " + one.Text
		}
	}
	names := func(topic string) bool { return strings.Contains(why, topic) }
	justDeleted := func(topic string) bool { return names(topic) && readyAt.Sub(r.deletedAt[topic]) < 2*time.Second }
	switch {
	case slices.ContainsFunc(slices.Collect(maps.Keys(r.failedOver)), names):
		r.excuse("ready, but refused for a topic that an operator has stopped")
	case slices.ContainsFunc(r.touched, names):
		r.excuse("ready, but refused for a topic or a group that somebody has just changed at the other cluster's brokers")
	case slices.ContainsFunc(slices.Collect(maps.Keys(r.deletedAt)), justDeleted):
		r.excuse("ready, but refused for a topic that a client has deleted less than 2 s before")
	case strings.Contains(why, "have only just begun to watch") && readyAt.Sub(r.servingSince) < initialWatchTime:
		r.excuse("ready, but a wave is refused in the first seconds, in which the fronts watch their clients")
	default:
		return false
	}
	return true
}

func (r *run) check(ctx context.Context, s plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.skip(s)
	}
	r.checkedStep = r.step
	return r.retryWithAdvice(ctx, "the check", func() (bool, operator.CheckResult, string) {
		var g operator.CheckResult
		out := r.processes[first].shell(ctx, r.switchLine()+" --check")
		return json.Unmarshal([]byte(out.Stdout), &g) == nil && g.Ready && len(r.gateProblems(g)) == 0, g, out.String()
	})
}

// trySwitch runs a switch, and returns its report. If the command prints no report, the returned report has the command's output in Why.
func (r *run) trySwitch(ctx context.Context, line string) (rep operator.SwitchReport) {
	out := r.processes[first].shell(ctx, line)
	if json.Unmarshal([]byte(out.Stdout), &rep) != nil {
		rep.Why = out.String()
	}
	r.Logf("%s", rep.Summary())
	return rep
}

// switchOver moves the current wave's clients to the other cluster.
func (r *run) switchOver(ctx context.Context, _ plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.switchBackWithoutPeer(ctx)
	}
	var rep operator.SwitchReport
	if err := r.retryWithAdvice(ctx, "the switch", func() (bool, operator.CheckResult, string) {
		rep = r.trySwitch(ctx, r.switchLine())
		return rep.Outcome == "switched", rep.Check, rep.Why
	}); err != nil || r.endReason != "" {
		return err
	}
	return r.checkAfterSwitch(ctx, rep)
}

// markMoved updates the run's state after the current wave's clients have moved to the other cluster.
func (r *run) markMoved() {
	r.onNew, r.switched = !r.onNew, true
	if r.onNew {
		r.Count(plot.Events, "the clients move to the new cluster", 1)
	} else {
		r.Count(plot.Events, "the clients move back", 1)
	}
	if r.wave == r.mainWave() {
		r.unrepaired, r.commits = false, nil
	}
	r.touched = slices.DeleteFunc(r.touched, r.owns)
	maps.DeleteFunc(r.divergedValues, func(topic string, _ []string) bool { return r.owns(topic) })
	maps.DeleteFunc(r.unseen, func(topic string, _ topicChange) bool { return r.owns(topic) })
	maps.DeleteFunc(r.failedOver, func(topic string, _ [16]byte) bool { return r.owns(topic) })
	maps.DeleteFunc(r.deleted, func(topic string, _ bool) bool { return r.owns(topic) })
	for topic := range r.expected().topics {
		if r.owns(topic) {
			r.divergedValues[topic] = []string{}
		}
	}
}

// checkAfterSwitch compares the front with the plain cluster right after a switch, and checks that all partitions accept writes.
func (r *run) checkAfterSwitch(ctx context.Context, rep operator.SwitchReport) error {
	when := "after a switch"
	if r.onNew {
		when = "after a switch back"
	}
	deleted, committedOnOther := maps.Clone(r.deleted), len(r.commits) > 0
	maps.DeleteFunc(deleted, func(topic string, _ bool) bool { return !r.owns(topic) })
	r.markMoved()
	// A switch doesn't undo offsets that somebody has committed on the other cluster. Its warnings suggest the command that does.
	for _, line := range (problem{text: strings.Join(rep.Warnings, " ")}).commands() {
		if committedOnOther && strings.HasPrefix(line, "lockstep groups ") {
			r.excuse("a group that was moved ahead stays ahead")
			// While a person would read the warning, the mirror in the opposite direction copies the group's offset.
			backoff.Sleep(ctx, 2*reactionTime)
			if err := r.newOperator().runAdvice(ctx, r.processes[first], line); err != nil {
				return err
			}
		}
	}
	if err := r.deleteReappeared(ctx, when, rep, deleted); err != nil {
		return err
	}
	if err := r.checkSame(ctx, when); err != nil {
		return err
	}
	return r.checkAllWritable(ctx, when)
}

// deleteReappeared deletes the topics that were deleted before a switch and have reappeared after it. It deletes only topics that were
// allowed to reappear, and that the switch has warned of. If such a topic has replaced a newer topic of the same name, the newer topic is
// deleted too, both on the plain cluster and on the cluster that the clients have left.
func (r *run) deleteReappeared(ctx context.Context, when string, rep operator.SwitchReport, deleted map[string]bool) error {
	if len(deleted) == 0 {
		return nil
	}
	got, err := r.snapshotFront(ctx, when)
	if err != nil {
		return err
	}
	said := strings.Join(rep.Warnings, " ")
	for _, g := range rep.Check.Gates {
		if g.Level != "ok" {
			said += g.Text
		}
	}
	for topic := range deleted {
		if !got.has(topic, 0) || !strings.Contains(said, topic) {
			continue
		}
		c := r.compare(got)
		if r.expected().has(topic, 0) {
			c.compareTopic(topic)
			if c.kind != "" && strings.Contains(rep.Data, "Nothing is missing") {
				return plot.Faultf(when+": nothing is said to be missing", "%s\n%s", rep.Data, strings.Join(c.lines, "\n"))
			}
			if err := deleteTopic(topic)(ctx, r.plain); err != nil {
				return err
			}
			r.doAtUnusedCluster(ctx, deleteTopic(topic))
		}
		r.Logf("the switch has named topic %s, so it is deleted again", topic)
		r.excuse("a deleted topic is back after a switch")
		r.markChanged(topic, 0)
		r.deleted[topic] = true
		delete(r.divergedValues, topic)
		if err := deleteTopic(topic)(ctx, r.front); err != nil {
			return plot.Faultf("a kept topic can't be deleted", "deleting %s ends with %s", topic, outcome(err))
		}
	}
	if slices.ContainsFunc(slices.Collect(maps.Keys(deleted)), func(topic string) bool { return r.deleted[topic] }) {
		return r.converge(ctx, when)
	}
	return nil
}
