package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// These types have the parts of Lockstep's JSON that an operator reads. They are not Lockstep's own, so that a change
// of its types can't change what is checked.
type (
	verdict struct {
		At          time.Time
		State, Text string
		Command     string
		Next        struct{ Text, Command string }
		figures
		Mirrors []struct {
			Name string
			figures
		}
		ZeroLoss protection `json:"zero_loss"`
		Troubles []struct {
			Kind, Title, Cause, Remedy, Command string
			Blocks                              bool
			Where                               []string
		}
	}
	gates struct {
		Ready   bool
		Verdict string
		Gates   []struct{ Name, Level, Text, Remedy string }
	}
	report struct {
		State, Outcome, Why, Data string
		Warnings                  []string
		ZeroLoss                  assurance `json:"zero_loss"`
	}
)

// copied returns the time up to which a green verdict promises a copy.
func (v verdict) copied() time.Time {
	if v.LossSeconds < 0 {
		return time.Time{}
	}
	return v.ago(v.LossSeconds)
}

// output is what a command has printed.
type output struct {
	stdout, stderr string
	code           int
}

func (o output) String() string { return strings.Join(strings.Fields(o.stdout+" "+o.stderr), " ") }

// shell runs a command in the folder of an instance.
func (r *run) shell(ctx context.Context, at *instance, line string) (o output) {
	o.stdout, o.stderr, o.code = r.w.Shell(ctx, r.terminal, at.dir, line)
	return o
}

// operate runs a command that changes something, and notes it.
func (r *run) operate(ctx context.Context, at *instance, line string) output {
	if strings.HasPrefix(line, "lockstep ledger ") { // a second one would fence the first, and ask to be run again
		if r.ledgerWork.Acquire(ctx) != nil {
			return output{stderr: "interrupted before it began", code: 1}
		}
		defer r.ledgerWork.Release()
	}
	out := r.shell(ctx, at, line)
	r.Note("at %s, `%s` has the exit code %d: %.500s", at.name, line, out.code, out)
	verb, _, _ := strings.Cut(strings.TrimPrefix(line, "lockstep "), " --")
	r.Count(plot.Commands, verb, 1)
	return out
}

func (r *run) verdictAt(ctx context.Context, i *instance) (v verdict, err error) {
	err = i.get(ctx, r.terminal, 10*time.Second, "/v1/verdict", &v)
	if err == nil {
		r.holdBounds(ctx, i, v)
	}
	for _, t := range v.Troubles {
		if t.Kind == needs.KindRefused || t.Kind == needs.KindUnmet { // the operator would otherwise wait until it has passed
			r.journal.fail(plot.Faultf("a false alarm about the clients", "%s says: %s", i.name, t.Cause))
		}
	}
	return v, err
}

// complaint is a trouble, or a gate that says no, with the site at which its commands are to be run.
type complaint struct {
	at         *site
	kind, text string
}

// cures returns the commands in a complaint that change something, and that this operator is willing to run. It never
// forces a switch, gives up a source that answers, deletes a topic, or forgets an instance that will be back.
func (c complaint) cures() (lines []string) {
	for _, m := range regexp.MustCompile("`(lockstep (?:failback|recopy|start|resume|recover|groups sync|ledger)[^`]*)`").FindAllStringSubmatch(c.text, -1) {
		lines = append(lines, m[1])
	}
	return lines
}

// complaints returns all that keeps the installation from being ready for a failover, and for a switch.
func (r *run) complaints(ctx context.Context) (all []complaint, _ error) {
	follower := r.other(r.inUse())
	for _, i := range slices.Concat(r.new.instances, r.old.instances) {
		if err := i.get(ctx, r.terminal, 10*time.Second, "/readyz", nil); err != nil {
			return nil, plot.Faultf("an instance never gets ready again", "%v", err)
		}
		v, err := r.verdictAt(ctx, i)
		if err != nil {
			return nil, err
		}
		before := len(all)
		for _, t := range v.Troubles {
			if r.mustMend(t.Blocks, t.Kind, t.Command) {
				all = append(all, complaint{
					i.site, t.Kind, fmt.Sprintf("%s says: %s: %s. `%s` %s", i.name, t.Title, t.Cause, t.Command, t.Remedy),
				})
			}
		}
		if v.Command == "lockstep failback --all" {
			all = append(all, complaint{i.site, "it waits for a failback", i.name + " says: " + v.Text + ". `" + v.Command + "`"})
		}
		switch {
		case i.site != follower && !r.Has("sites"):
		case v.State == "ready":
			r.copied = v.copied()
		case len(all) == before:
			all = append(all, complaint{i.site, "the verdict is " + v.State, i.name + " says: " + v.Text})
		}
	}
	if len(follower.instances) == 0 {
		return all, nil // No instance copies into the other cluster, so there is no switch to check.
	}
	if len(all) > 0 && time.Now().Unix()%4 > 0 {
		return all, nil // A check costs far more than a verdict, so it runs only now and then while the verdicts complain.
	}

	var g gates
	out := r.shell(ctx, r.new.instances[0], r.switchLine()+" --check")
	if err := json.Unmarshal([]byte(out.stdout), &g); err != nil {
		return nil, plot.Faultf("the check gives no answer", "%v", out)
	}
	for _, g := range g.Gates {
		if g.Level == "no" {
			at := r.new
			if strings.Contains(g.Remedy, r.old.address+":"+adminPort) {
				at = r.old
			}
			all = append(all, complaint{at, "gate " + g.Name, g.Text + ". " + g.Remedy})
		}
	}
	return all, nil
}

// mustMend reports whether the operator has to act on a trouble of the verdict.
func (r *run) mustMend(blocks bool, kind, command string) bool {
	if blocks || kind == "unprotected" {
		return true
	}
	// The advice to copy a topic again is followed only while the clients are still on the old cluster.
	return strings.HasPrefix(command, "lockstep recopy ") && !r.onNew
}

// settle ends the faults, follows advice until nothing is left to complain of, and fetches what a lost source has kept.
func (r *run) settle(ctx context.Context, s plot.Step) error {
	if err := errors.Join(r.mend(ctx, s), r.awaitAttempt(ctx)); err != nil {
		return err
	}
	followed := advice{}
	err := plot.Poll(ctx, time.Second, func() error {
		if err := r.journal.failure(); err != nil {
			return plot.Final(err)
		}
		complaints, err := r.complaints(ctx)
		if err != nil || len(complaints) == 0 {
			return err
		}
		if err := r.follow(ctx, followed, complaints); err != nil {
			return plot.Final(err)
		}
		var kinds, texts []string
		for _, c := range complaints {
			kinds, texts = append(kinds, c.kind), append(texts, c.text)
		}
		slices.Sort(kinds)
		return plot.Faultf("it never gets ready again: "+strings.Join(slices.Compact(kinds), ", "), "%s", strings.Join(texts, "\n"))
	})
	if err != nil {
		return err
	}
	r.other(r.inUse()).shunned.Store(false) // its status may have told of the failover too briefly to be seen
	return r.salvage(ctx)
}

func (r *run) switchLine() string {
	line := "lockstep switch --mirror " + r.next() + " --json"
	if r.Has("sites") {
		return line + " --to " + r.other(r.home(r.next())).name
	}
	if r.onNew {
		line += " --back"
	}
	return line
}

// trySwitch runs a switch. If that prints no report, the one returned has the output as its reason.
func (r *run) trySwitch(ctx context.Context, at *instance, line string) (rep report) {
	r.crowd.hurry(400 * time.Millisecond)
	out := r.shell(ctx, at, line)
	if json.Unmarshal([]byte(out.stdout), &rep) != nil {
		rep.Outcome, rep.Why = "no report", out.String()
	}
	r.Note("%s: %s%s %s", rep.Outcome, rep.Why, rep.Data, strings.Join(rep.Warnings, "; "))
	r.Count(plot.Commands,
		strings.Replace(strings.TrimPrefix(line, "lockstep "), " --mirror "+mirrorName+" --json", "", 1)+": "+rep.Outcome, 1)
	r.hasty.hears(at, rep, out.stdout)
	return rep
}

// switchOver moves the clients to the other cluster, once all is well.
func (r *run) switchOver(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if r.onNew && !r.goesBack() {
		return errIdle
	}
	began := time.Now()
	err := r.withStaticMember(ctx, func() error { return r.switchAsPromised(ctx, r.new.instances[0], r.switchLine()) })
	if err != nil && r.ledgerMovedAround(began) {
		return r.awaitDisturbedSwitch(ctx)
	}
	if err != nil {
		return err
	}
	r.arrived(r.next())
	return nil
}

// beginSwitch gives the command, and lets the history go on.
func (r *run) beginSwitch(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	at := r.new.awake()
	switch {
	case at == nil:
		return errIdle // No instance at the new site could take the command.
	case r.onNew && !r.goesBack():
		return errIdle // Nothing keeps the old cluster in step, so the clients can't go back.
	case r.unsalvaged():
		return errIdle // The operator has yet to fetch the records that the last loss has left behind.
	}
	line := r.switchLine()
	awaited := r.step < len(r.Steps) && r.Steps[r.step].Verb == "pointed" // that step needs an attempt that gets to its decision
	r.attempted, r.attemptOf = true, r.next()
	r.attempt.Go(func() {
		ctx, cancel := context.WithTimeout(r.crowd.producing, time.Minute) // the operator presses Ctrl-C then
		defer cancel()
		for again := true; again; {
			began := time.Now()
			rep := r.trySwitch(ctx, at, line)
			again = awaited && r.waitedForAClient(began, rep) && backoff.Sleep(ctx, time.Second)
		}
	})
	backoff.Sleep(ctx, millis(s.Number(0)))
	return nil
}

// pointed fails unless it gets there, so that a history which is about that state can't pass without it.
func (r *run) pointed(ctx context.Context, _ plot.Step) error {
	at := r.new.awake()
	for limit := time.Now().Add(time.Minute); at != nil && time.Now().Before(limit) && backoff.Sleep(ctx, time.Millisecond); {
		var rep struct{ Doing string }
		if at.get(ctx, r.terminal, time.Second, "/v1/switch?mirror="+r.attemptOf, &rep) == nil && rep.Doing == "open" {
			return nil
		}
	}
	return plot.Faultf("a switch leaves no stop for after its decision", "its report has never said so")
}

// awaitAttempt finds out how a switch has ended that ran beside the steps. That needs a healthy installation.
func (r *run) awaitAttempt(ctx context.Context) error {
	if !r.attempted {
		return nil
	}
	r.attempt.Wait()
	if err := r.mend(ctx, plot.Step{}); err != nil {
		return err
	}
	r.attempted = false
	backoff.Sleep(ctx, 3*time.Second) // the command may have been held back until now
	return plot.Poll(ctx, time.Second, func() error {
		var rep report
		if err := r.new.instances[0].get(ctx, r.terminal, 10*time.Second, "/v1/switch?mirror="+r.attemptOf, &rep); errors.Is(err, plot.ErrNotFound) {
			return nil
		} else if err != nil || rep.Outcome == "running" {
			return plot.Faultf("a switch never ends", "it stays %s: %s %v", rep.State, rep.Why, err)
		}
		r.Note("the state is %s: %s", rep.State, rep.Why)
		if r.Has("sites") {
			return r.findClients(ctx)
		}
		r.onNew = rep.State == "POINTED"
		return nil
	})
}

// pause stops the copy of a topic. The operator resumes it when the verdict says so.
func (r *run) pause(ctx context.Context, s plot.Step) error {
	at := r.other(r.inUse()).awake()
	if at == nil || r.attempted {
		return errIdle
	}
	r.operate(ctx, at, "lockstep pause --timeout 5s --topic "+s.Args[0])
	return nil
}

// detach ends a migration while the clients go on through Lockstep.
func (r *run) detach(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if !r.onNew || r.goesBack() || !r.Has("same") || r.detached {
		return errIdle
	}
	v, err := r.verdictAt(ctx, r.new.instances[0])
	if err != nil {
		return err
	}
	for _, t := range v.Troubles {
		if !r.shifted && t.Kind == "shifted" {
			r.shifted = slices.ContainsFunc(t.Where, func(p string) bool { return strings.HasPrefix(p, eventsTopic+"-") })
		}
	}
	r.crowd.hurry(time.Second)
	out := r.operate(ctx, r.new.instances[0], "lockstep detach --all")
	r.detached = out.code == 0
	if !r.detached {
		r.Count(plot.Events, "a detach is refused", 1)
		return nil
	}
	switch named := regexp.MustCompile(eventsTopic + `[a-z, ]*: a reader that begins at the start`).MatchString(out.String()); {
	case named && !r.shifted:
		return plot.Faultf("a detach names a shifted copy that no verdict had named", "%v", out)
	case r.shifted:
		r.Count(plot.Events, "a copy is detached that the verdict has called shifted", 1)
	}
	return nil
}

func (r *run) drill(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	line := "lockstep drill --topic " + eventsTopic
	if r.homeOf(ordersTopic) == r.inUse() { // otherwise it is copied in the other direction
		line += " --topic " + ordersTopic
	}
	return r.assure(ctx, s, line)
}

func (r *run) verify(ctx context.Context, s plot.Step) error {
	return r.assure(ctx, s, "lockstep verify")
}

// assure runs a command that tests the cluster that follows, once all is well.
func (r *run) assure(ctx context.Context, s plot.Step, line string) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	at := r.other(r.inUse()).awake()
	if at == nil {
		return errIdle
	}
	r.crowd.hurry(200 * time.Millisecond)
	if out := r.operate(ctx, at, line); out.code != 0 {
		return plot.Faultf("`"+s.Verb+"` fails although all is well", "%v", out)
	}
	return nil
}
