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

// insist follows the advice of the gates and the verdicts until a switch or its check works. A refusal is a fault at once
// if Lockstep has just said that it is ready.
func (r *run) insist(ctx context.Context, what string, try func() (ok bool, g gates, why string)) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	r.undoStops(ctx, true)
	o, pauses := r.newOperator(), backoff.New(hesitation/4, 2*hesitation)
	tries := 0
	return poll(ctx, func() error {
		tries++
		promise, promised := r.promise(ctx, tries == 1), time.Now()
		ok, g, why := try()
		if ok {
			return nil
		}
		if strings.Contains(why, "(--max-pause)") {
			return plot.Final(plot.Faultf("a switch hangs behind its fence", "%s", why))
		}
		if what == "the check" && tries == 1 && strings.Contains(why, "about to follow a command") {
			promise = "" // a peer that has just come back is taking back the stops of an attempt that was given up
		}
		if g.Ready && what == "the switch" {
			promise, promised = "the gates say", time.Now()
		}
		refused := !g.Ready || what == "the switch" // A check counts as refused only if its gates say so.
		if promise != "" && refused && !r.explained(g, why, promised) {
			return plot.Final(plot.Faultf(promise+" ready, but "+what+" is refused", "%s", why))
		}
		objections := r.objections(g)
		if len(objections) == 0 {
			objections = []complaint{{r.processes[first], "the attempt", why, true}}
			if r.onNew {
				objections[0].at = r.processes[peer]
			}
		}
		troubles, err := r.troubles(ctx)
		if err != nil {
			return err
		}
		err = o.follow(ctx, append(troubles, objections...))
		if f, ok := errors.AsType[*plot.FaultError](err); ok {
			f.Kind = what + " stays refused by " + objections[0].kind
		}
		pauses.Sleep(ctx) // each try costs far more than a look
		return err
	})
}

// promise says who calls the present wave ready, or returns "".
func (r *run) promise(ctx context.Context, firstTry bool) string {
	if firstTry && r.checked > 0 && r.checked == r.step-1 {
		return "the check says"
	}
	if v, err := r.verdictOf(ctx, r.follower()); err == nil && v.State == "ready" && len(v.Troubles) == 0 {
		return "the verdict says"
	}
	return ""
}

// firstWatch is how long after the first start a wave may have to wait for the fronts to see every group. They watch for 6 s, and
// begin a moment after the start.
const firstWatch = 8 * time.Second

// explained reports whether a refusal names a topic for which no verdict speaks. An operator has stopped it, or somebody has
// changed it or a group at the other cluster's brokers since Lockstep has certainly looked. Or it was deleted so shortly before
// the promise that only the switch's own look at the source could know. No verdict speaks for the order of waves either,
// which is unknown at first.
func (r *run) explained(g gates, why string, promised time.Time) bool {
	for _, one := range g.Gates {
		if one.Level == "no" {
			why += " " + one.Text
		}
	}
	names := func(topic string) bool { return strings.Contains(why, topic) }
	justDeleted := func(topic string) bool { return names(topic) && promised.Sub(r.deletedAt[topic]) < 2*time.Second }
	switch {
	case slices.ContainsFunc(slices.Collect(maps.Keys(r.stopped)), names):
		r.excuse("ready, but refused for a topic that an operator has stopped")
	case slices.ContainsFunc(r.touched, names):
		r.excuse("ready, but refused for a topic or a group that somebody has just changed at the other cluster's brokers")
	case slices.ContainsFunc(slices.Collect(maps.Keys(r.deletedAt)), justDeleted):
		r.excuse("ready, but refused for a topic that a client has deleted less than 2 s before")
	case strings.Contains(why, "have only just begun to watch") && promised.Sub(r.served) < firstWatch:
		r.excuse("ready, but a wave is refused in the first seconds, in which the fronts watch their clients")
	default:
		return false
	}
	return true
}

func (r *run) check(ctx context.Context, s plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.idle(s)
	}
	r.checked = r.step
	return r.insist(ctx, "the check", func() (bool, gates, string) {
		var g gates
		out := r.processes[first].shell(ctx, r.switchLine()+" --check")
		return json.Unmarshal([]byte(out.stdout), &g) == nil && g.Ready && len(r.objections(g)) == 0, g, out.String()
	})
}

// trySwitch runs a switch. If that prints no report, the one returned has the output as its reason.
func (r *run) trySwitch(ctx context.Context, line string) (rep report) {
	out := r.processes[first].shell(ctx, line)
	if json.Unmarshal([]byte(out.stdout), &rep) != nil {
		rep.Why = out.String()
	}
	r.Logf("%s: %s%s %s", rep.Outcome, rep.Why, rep.Data, strings.Join(rep.Warnings, "; "))
	return rep
}

// switchOver moves the clients to the other cluster.
func (r *run) switchOver(ctx context.Context, _ plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.backAlone(ctx)
	}
	var rep report
	if err := r.insist(ctx, "the switch", func() (bool, gates, string) {
		rep = r.trySwitch(ctx, r.switchLine())
		return rep.Outcome == "switched", rep.Check, rep.Why
	}); err != nil || r.over != "" {
		return err
	}
	return r.arrived(ctx, rep)
}

// moved notes that the clients are on the other cluster.
func (r *run) moved() {
	r.onNew, r.switched = !r.onNew, true
	if r.onNew {
		r.Count(plot.Events, "the clients move to the new cluster", 1)
	} else {
		r.Count(plot.Events, "the clients move back", 1)
	}
	if r.wave == r.whole() {
		r.strayed, r.commits = false, nil
	}
	r.touched = slices.DeleteFunc(r.touched, r.owns)
	maps.DeleteFunc(r.late, func(topic string, _ []string) bool { return r.owns(topic) })
	maps.DeleteFunc(r.unseen, func(topic string, _ change) bool { return r.owns(topic) })
	maps.DeleteFunc(r.stopped, func(topic string, _ [16]byte) bool { return r.owns(topic) })
	maps.DeleteFunc(r.deleted, func(topic string, _ bool) bool { return r.owns(topic) })
	for topic := range r.now().topics {
		if r.owns(topic) {
			r.late[topic] = []string{}
		}
	}
}

// arrived checks the front at the first moment after a switch.
func (r *run) arrived(ctx context.Context, rep report) error {
	when := "after a switch"
	if r.onNew {
		when = "after a switch back"
	}
	deleted, rivals := maps.Clone(r.deleted), len(r.commits) > 0
	maps.DeleteFunc(deleted, func(topic string, _ bool) bool { return !r.owns(topic) })
	r.moved()
	// A switch doesn't take back what somebody has committed on the other cluster. It names the command that does.
	for _, line := range (complaint{text: strings.Join(rep.Warnings, " ")}).commands() {
		if rivals && strings.HasPrefix(line, "lockstep groups ") {
			r.excuse("a group that was moved ahead stays ahead")
			backoff.Sleep(ctx, 2*hesitation) // while a person reads that, the way back copies the group's offset
			if err := r.newOperator().obey(ctx, r.processes[first], line); err != nil {
				return err
			}
		}
	}
	if err := r.dropKept(ctx, when, rep, deleted); err != nil {
		return err
	}
	if err := r.same(ctx, when); err != nil {
		return err
	}
	return r.allWritable(ctx, when)
}

// dropKept deletes the topics that a switch has brought back, provided that it was allowed to and has said so. If such
// a topic has taken the place of a newer one, that one is deleted too: on the plain cluster, and where it stayed behind.
func (r *run) dropKept(ctx context.Context, when string, rep report, deleted map[string]bool) error {
	if len(deleted) == 0 {
		return nil
	}
	got, err := r.lookAtFront(ctx, when)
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
		if r.now().has(topic, 0) {
			c.topic(topic)
			if c.kind != "" && strings.Contains(rep.Data, "Nothing is missing") {
				return plot.Faultf(when+": nothing is said to be missing", "%s\n%s", rep.Data, strings.Join(c.lines, "\n"))
			}
			if err := deleteTopic(topic)(ctx, r.plain); err != nil {
				return err
			}
			r.stray(ctx, deleteTopic(topic))
		}
		r.Logf("the switch has named topic %s, so it is deleted again", topic)
		r.excuse("a deleted topic is back after a switch")
		r.changed(topic, 0)
		r.deleted[topic] = true
		delete(r.late, topic)
		if err := deleteTopic(topic)(ctx, r.front); err != nil {
			return plot.Faultf("a kept topic can't be deleted", "deleting %s ends with %s", topic, outcome(err))
		}
	}
	if slices.ContainsFunc(slices.Collect(maps.Keys(deleted)), func(topic string) bool { return r.deleted[topic] }) {
		return r.converge(ctx, when)
	}
	return nil
}
