package sim

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// copiedUntil returns the time up to which a green verdict guarantees that all records are copied.
func copiedUntil(v operator.Verdict) time.Time {
	if v.LossSeconds < 0 {
		return time.Time{}
	}
	return v.Ago(v.LossSeconds)
}

// shell runs a command in the folder of an instance.
func (r *run) shell(ctx context.Context, at *instance, line string) (o operator.Output) {
	o.Stdout, o.Stderr, o.Code = r.w.Shell(ctx, r.operatorHost, at.dir, line)
	return o
}

// operate runs a command that changes something, and logs and counts the command.
func (r *run) operate(ctx context.Context, at *instance, line string) operator.Output {
	if strings.HasPrefix(line, "lockstep ledger ") {
		// A concurrent ledger command would fence the first, which would then have to be run again.
		if r.ledgerLock.Acquire(ctx) != nil {
			return operator.Output{Stderr: "interrupted before it began", Code: 1}
		}
		defer r.ledgerLock.Release()
	}
	out := r.shell(ctx, at, line)
	r.Logf("at %s, `%s` has the exit code %d: %.500s", at.name, line, out.Code, out.OneLine())
	verb, _, _ := strings.Cut(strings.TrimPrefix(line, "lockstep "), " --")
	r.Count(plot.Commands, verb, 1)
	return out
}

func (r *run) verdictAt(ctx context.Context, i *instance) (v operator.Verdict, err error) {
	err = i.get(ctx, r.operatorHost, 10*time.Second, "/v1/verdict", &v)
	if err == nil {
		r.checkBounds(ctx, i, v)
	}
	for _, t := range v.Troubles {
		if t.Kind == needs.KindRefused || t.Kind == needs.KindUnmet {
			// Fail at once, because the operator would otherwise just wait until the alarm has gone.
			r.observed.fail(plot.Faultf("a false alarm about the clients", "%s says: %s", i.name, t.Cause))
		}
	}
	return v, err
}

// blocker is a reason why the installation is not ready: a problem in a verdict, or a gate that refuses a switch. It includes the site at
// which the simulated operator must run the suggested commands.
type blocker struct {
	at         *site
	kind, text string
}

// remedyCommands returns the commands in the blocker's text that change something, and that the simulated operator is willing to run. The
// operator never forces a switch, gives up a source that responds, deletes a topic, or forgets an instance that will return.
func (c blocker) remedyCommands() (lines []string) {
	remedy := regexp.MustCompile("^lockstep (?:failback|recopy|start|resume|recover|groups sync|ledger)")
	for _, line := range operator.SuggestedCommands(c.text) {
		if remedy.MatchString(line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// findBlockers returns everything that keeps the installation from being ready for a failover and for a switch.
func (r *run) findBlockers(ctx context.Context) (all []blocker, _ error) {
	follower := r.other(r.inUse())
	for _, i := range slices.Concat(r.new.instances, r.old.instances) {
		if err := i.get(ctx, r.operatorHost, 10*time.Second, "/readyz", nil); err != nil {
			return nil, plot.Faultf("an instance never gets ready again", "%v", err)
		}
		v, err := r.verdictAt(ctx, i)
		if err != nil {
			return nil, err
		}
		before := len(all)
		for _, t := range v.Troubles {
			if r.needsAction(t.Blocks, t.Kind, t.Command) {
				all = append(all, blocker{i.site, t.Kind, i.name + " says: " + t.Message()})
			}
		}
		if v.Command == "lockstep failback --all" {
			all = append(all, blocker{i.site, "it waits for a failback", i.name + " says: " + v.Text + ". `" + v.Command + "`"})
		}
		switch {
		case i.site != follower && !r.Has("sites"):
		case v.State == "ready":
			r.copiedUntil = copiedUntil(v)
		case len(all) == before:
			all = append(all, blocker{i.site, "the verdict is " + v.State, i.name + " says: " + v.Text})
		}
	}
	if len(follower.instances) == 0 {
		return all, nil // No instance copies into the other cluster, so there is no switch to check.
	}
	if len(all) > 0 && time.Now().Unix()%4 > 0 {
		// A switch's check costs far more than a verdict, so it runs only occasionally while the verdicts show problems.
		return all, nil
	}

	var g operator.CheckResult
	out := r.shell(ctx, r.new.instances[0], r.switchLine()+" --check")
	if err := json.Unmarshal([]byte(out.Stdout), &g); err != nil {
		return nil, plot.Faultf("the check gives no answer", "%v", out.OneLine())
	}
	for _, g := range g.Gates {
		if g.Level == "no" {
			at := r.new
			if strings.Contains(g.Remedy, r.old.address+":"+adminPort) {
				at = r.old
			}
			all = append(all, blocker{at, "gate " + g.Name, g.Message()})
		}
	}
	return all, nil
}

// needsAction reports whether the operator has to act on a problem that the verdict shows.
func (r *run) needsAction(blocks bool, kind, command string) bool {
	if blocks || kind == "unprotected" {
		return true
	}
	// The advice to copy a topic again is followed only while the clients are still on the old cluster.
	return strings.HasPrefix(command, "lockstep recopy ") && !r.onNew
}

// settle ends all faults, follows Lockstep's advice until no blocker is left, and restores the records that only a lost source has.
func (r *run) settle(ctx context.Context, s plot.Step) error {
	if err := errors.Join(r.mend(ctx, s), r.awaitAttempt(ctx)); err != nil {
		return err
	}
	followed := triedCommands{}
	err := plot.Poll(ctx, time.Second, func() error {
		if err := r.observed.failure(); err != nil {
			return plot.Final(err)
		}
		blockers, err := r.findBlockers(ctx)
		if err != nil || len(blockers) == 0 {
			return err
		}
		if err := r.followAdvice(ctx, followed, blockers); err != nil {
			return plot.Final(err)
		}
		var kinds, texts []string
		for _, c := range blockers {
			kinds, texts = append(kinds, c.kind), append(texts, c.text)
		}
		slices.Sort(kinds)
		return plot.Faultf("it never gets ready again: "+strings.Join(slices.Compact(kinds), ", "), "%s", strings.Join(texts, "\n"))
	})
	if err != nil {
		return err
	}
	// the site's status may have shown the failover too briefly for the health check to notice
	r.other(r.inUse()).unrouted.Store(false)
	return r.salvage(ctx)
}

func (r *run) switchLine() string {
	line := "lockstep switch --mirror " + r.nextWave() + " --json"
	if r.Has("sites") {
		return line + " --to " + r.other(r.home(r.nextWave())).name
	}
	if r.onNew {
		line += " --back"
	}
	return line
}

// trySwitch runs a switch command, and returns its report. If the command prints no report, the result has the command's output in Why.
func (r *run) trySwitch(ctx context.Context, at *instance, line string) (rep operator.SwitchReport) {
	r.workload.speedUp(400 * time.Millisecond)
	out := r.shell(ctx, at, line)
	if json.Unmarshal([]byte(out.Stdout), &rep) != nil {
		rep.Outcome, rep.Why = "no report", out.OneLine()
	}
	r.Logf("%s", rep.Summary())
	r.Count(plot.Commands,
		strings.Replace(strings.TrimPrefix(line, "lockstep "), " --mirror "+mirrorName+" --json", "", 1)+": "+rep.Outcome, 1)
	r.hasty.onSwitchReport(at, rep, out.Stdout)
	return rep
}

// switchOver waits until the installation is healthy, and then moves the clients to the other cluster with a planned switch.
func (r *run) switchOver(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if r.onNew && !r.mirrorsBack() {
		return errNothingToDo
	}
	began := time.Now()
	err := r.withStaticMember(ctx, func() error { return r.switchWhenReady(ctx, r.new.instances[0], r.switchLine()) })
	if err != nil && r.ledgerMovedAround(began) {
		return r.awaitDisturbedSwitch(ctx)
	}
	if err != nil {
		return err
	}
	r.markSwitched(r.nextWave())
	return nil
}

// beginSwitch starts a switch in the background, so that the next steps run during the switch.
func (r *run) beginSwitch(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	at := r.new.activeInstance()
	switch {
	case at == nil:
		return errNothingToDo // No instance at the new site could take the command.
	case r.onNew && !r.mirrorsBack():
		return errNothingToDo // Nothing mirrors into the old cluster, so the clients can't move back.
	case r.awaitsSalvage():
		return errNothingToDo // The operator has not yet restored the records that the last loss left behind.
	}
	line := r.switchLine()
	// the step "pointed" needs a switch that reaches its decision
	awaited := r.step < len(r.Steps) && r.Steps[r.step].Verb == "pointed"
	r.attemptPending, r.attemptOf = true, r.nextWave()
	r.attempt.Go(func() {
		ctx, cancel := context.WithTimeout(r.workload.producing, time.Minute) // after a minute, the operator presses Ctrl-C
		defer cancel()
		for again := true; again; {
			began := time.Now()
			rep := r.trySwitch(ctx, at, line)
			again = awaited && r.excuseOpenTxn(began, rep) && backoff.Sleep(ctx, time.Second)
		}
	})
	backoff.Sleep(ctx, millis(s.Number(0)))
	return nil
}

// pointed waits until the background switch has decided to move the clients, but has not yet failed the partitions over. It fails if it
// never sees this state, so that a history that tests the state can't pass without reaching it.
func (r *run) pointed(ctx context.Context, _ plot.Step) error {
	at := r.new.activeInstance()
	for limit := time.Now().Add(time.Minute); at != nil && time.Now().Before(limit) && backoff.Sleep(ctx, time.Millisecond); {
		var rep struct{ Doing string }
		if at.get(ctx, r.operatorHost, time.Second, "/v1/switch?mirror="+r.attemptOf, &rep) == nil && rep.Doing == "open" {
			return nil
		}
	}
	return plot.Faultf("a switch leaves no stop for after its decision", "its report has never said so")
}

// awaitAttempt waits for the switch that beginSwitch has started, if any, and finds out which cluster the clients use. This needs a healthy
// installation, so awaitAttempt ends all faults.
func (r *run) awaitAttempt(ctx context.Context) error {
	if !r.attemptPending {
		return nil
	}
	r.attempt.Wait()
	if err := r.mend(ctx, plot.Step{}); err != nil {
		return err
	}
	r.attemptPending = false
	backoff.Sleep(ctx, 3*time.Second) // a fault may have delayed the command until now
	return plot.Poll(ctx, time.Second, func() error {
		var rep operator.SwitchReport
		if err := r.new.instances[0].get(ctx, r.operatorHost, 10*time.Second, "/v1/switch?mirror="+r.attemptOf, &rep); errors.Is(err, plot.ErrNotFound) {
			return nil
		} else if err != nil || rep.Outcome == "running" {
			return plot.Faultf("a switch never ends", "it stays %s: %s %v", rep.State, rep.Why, err)
		}
		r.Logf("the state is %s: %s", rep.State, rep.Why)
		if r.Has("sites") {
			return r.findClients(ctx)
		}
		r.onNew = rep.State == "POINTED"
		return nil
	})
}

// pause pauses the mirroring of a topic. The operator resumes it when the verdict suggests that.
func (r *run) pause(ctx context.Context, s plot.Step) error {
	at := r.other(r.inUse()).activeInstance()
	if at == nil || r.attemptPending {
		return errNothingToDo
	}
	r.operate(ctx, at, "lockstep pause --timeout 5s --topic "+s.Args[0])
	return nil
}

// detach ends a migration with `lockstep detach`, while the clients still connect through Lockstep.
func (r *run) detach(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if !r.onNew || r.mirrorsBack() || !r.Has("same") || r.detached {
		return errNothingToDo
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
	r.workload.speedUp(time.Second)
	out := r.operate(ctx, r.new.instances[0], "lockstep detach --all")
	r.detached = out.Code == 0
	if !r.detached {
		r.Count(plot.Events, "a detach is refused", 1)
		return nil
	}
	switch named := regexp.MustCompile(eventsTopic + `[a-z, ]*: a reader that begins at the start`).MatchString(out.OneLine()); {
	case named && !r.shifted:
		return plot.Faultf("a detach names a shifted copy that no verdict had named", "%v", out.OneLine())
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
	if r.homeOf(ordersTopic) == r.inUse() { // otherwise the topic is mirrored in the opposite direction
		line += " --topic " + ordersTopic
	}
	return r.runTestCommand(ctx, s, line)
}

func (r *run) verify(ctx context.Context, s plot.Step) error {
	return r.runTestCommand(ctx, s, "lockstep verify")
}

// runTestCommand waits until the installation is healthy, and then runs a command that tests the destination. The command must succeed.
func (r *run) runTestCommand(ctx context.Context, s plot.Step, line string) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	at := r.other(r.inUse()).activeInstance()
	if at == nil {
		return errNothingToDo
	}
	r.workload.speedUp(200 * time.Millisecond)
	if out := r.operate(ctx, at, line); out.Code != 0 {
		return plot.Faultf("`"+s.Verb+"` fails although all is well", "%v", out.OneLine())
	}
	return nil
}
