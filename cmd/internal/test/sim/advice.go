package sim

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// This file checks that what Lockstep tells the operator is true: suggested commands work, a switch that is called ready succeeds, and
// clients can write while the verdict is green.

const (
	// staleAdvice is how long a verdict may still report a problem that has gone away by itself.
	staleAdvice = 5 * time.Second
	// slowAdvice is how long a suggested command may take to fix its problem.
	slowAdvice = time.Minute
)

// triedCommand holds the time and the output of a command that the simulated operator has run on Lockstep's advice.
type triedCommand struct {
	at  time.Time
	out operator.Output
}

// triedCommands maps each suggested command that the simulated operator has run since the faults ended to its result. It keeps the operator
// from running a command twice.
type triedCommands map[string]triedCommand

// followAdvice runs the first command that the blockers suggest and that has not been run yet. A command that fails makes the history fail,
// unless the command's problem goes away within staleAdvice.
func (r *run) followAdvice(ctx context.Context, before triedCommands, blockers []blocker) error {
	for _, c := range blockers {
		if strings.Contains(c.text, "end its members") { // The members must end first, and in the simulation their sessions expire.
			continue
		}
		for _, line := range c.remedyCommands() {
			key := line
			if !r.Has("sites") {
				key += " at " + c.at.name
			}
			switch t, again := before[key]; {
			case !again:
				r.Logf("%s", c.text)
				out := r.operate(ctx, c.at.instances[0], line)
				before[key] = (triedCommand{time.Now(), out})
				if out.Code == operator.WrongUsage {
					return plot.Faultf("advice can't be run as printed", "`%s`: %v", line, out.OneLine())
				}
				return nil
			case strings.Contains(t.out.Stderr, "has not answered since this instance started"):
				// Another instance gave the advice. This instance has only just started, and says to run the command again. The caller's
				// timeout limits the retries.
				r.Count(plot.Excuses, "advice is run at an instance that has only just started", 1)
				delete(before, key)
			case t.out.Code != 0 && time.Since(t.at) > staleAdvice:
				return plot.Faultf("advice fails", "%s\n`%s`: %v", c.text, line, t.out.OneLine())
			case time.Since(t.at) > slowAdvice:
				return plot.Faultf("advice doesn't help", "%s\n`%s`: %v", c.text, line, t.out.OneLine())
			}
		}
	}
	return nil
}

// switchWhenReady runs a switch that the check has just called ready, and expects it to succeed. It accepts two obstacles, after which it
// retries: an open transaction (excuseOpenTxn), and a write whose outcome a front can't know yet (excuseUnansweredWrite).
func (r *run) switchWhenReady(ctx context.Context, at *instance, line string) error {
	return plot.Poll(ctx, time.Second, func() error {
		began := time.Now()
		rep := r.trySwitch(ctx, at, line)
		if rep.Outcome == "switched" {
			warned := strings.Join(rep.Warnings, "; ")
			doubt := regexp.MustCompile("is not known whether|past the front|has no copy|does not end where")
			if doubt.MatchString(warned) {
				return plot.Final(plot.Faultf("a switch that nothing has disturbed doubts its copy", "%s", warned))
			}
			return nil
		}
		err := plot.Faultf("a switch that was ready is "+rep.Outcome, "%s", rep.Why)
		if r.excuseOpenTxn(began, rep) || r.excuseUnansweredWrite(began, rep) {
			return err
		}
		return plot.Final(err)
	})
}

// excuseOpenTxn reports whether a switch was given up because of a transaction that a client kept open on purpose or abandoned during a
// fault. If so, it counts the excuse.
func (r *run) excuseOpenTxn(began time.Time, rep operator.SwitchReport) bool {
	open := r.disturbances.anySince(began, causedBy(keptOpen)) || r.disturbances.anySince(began.Add(-transactionTimeout), anyFault)
	if !open || !strings.Contains(rep.Why, "did not end within") {
		return false
	}
	r.Count(plot.Excuses, "a switch is given up for a transaction that its client has left open", 1)
	return true
}

// excuseUnansweredWrite reports whether a switch was given up because a front still waited for a write that a broken link had left
// unanswered. If so, it counts the excuse.
//
// When the client of such a write has gone, the front resets the broker connection (W21). It then can't learn when the broker has handled
// the write, so it waits for a fixed time, which is longer than the default of --max-pause (W7).
func (r *run) excuseUnansweredWrite(began time.Time, rep operator.SwitchReport) bool {
	const fixedWait = 10 * time.Second // the default of limits.handshake_timeout
	if !r.disturbances.anySince(began.Add(-fixedWait), causedBy("cut", "mute")) {
		return false
	}
	if !strings.Contains(rep.Why, "a broker has not answered its clients") {
		return false
	}
	r.Count(plot.Excuses, "a switch is given up for a write that a broken link has left unanswered", 1)
	return true
}

// settleAndCheck carries out the step "settle": it calls settle, and then checks that all partitions accept writes. Other steps call settle
// without this check, so that they act as soon as Lockstep reports that it is ready.
func (r *run) settleAndCheck(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	return r.checkWritable(ctx)
}

// checkWritable checks that every partition accepts a record. Call it when the verdict is green and no fault is in force.
func (r *run) checkWritable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, recoveryTime)
	defer cancel()
	for topic, writer := range map[string]string{eventsTopic: "producer", ordersTopic: "new-protocol", outputTopic: applicationGroup} {
		cl := r.workload.client(writer)
		stop := context.AfterFunc(ctx, cl.Close)
		var records []*kgo.Record
		for p := range int32(partitions) {
			records = append(records, r.observed.newRecord(topic, p, fmt.Sprintf("probe-%s-%d-%d", topic, p, time.Now().UnixMicro())))
		}
		err := cl.ProduceSync(ctx, records...).FirstErr()
		if stop() {
			cl.Close()
		}
		if err != nil {
			return plot.Faultf("nobody can write a topic although the verdict is green", "%s: %v", topic, err)
		}
		r.observed.setOutcome(acknowledged, records...)
	}
	return nil
}
