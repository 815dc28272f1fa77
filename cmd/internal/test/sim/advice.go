package sim

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// This file holds Lockstep to its word: advice works, a switch that is ready succeeds, and under a green verdict clients can write.

const (
	// staleAdvice is how long a verdict may go on naming a trouble that has ended by itself.
	staleAdvice = 5 * time.Second
	// slowAdvice is how long a command may take to have its effect.
	slowAdvice = time.Minute
)

// tried is a command that the operator has run.
type tried struct {
	at  time.Time
	out output
}

// advice has the commands that the operator has tried since the faults ended.
type advice map[string]tried

// follow runs the next command that the complaints suggest, at once and only once. One that fails is a fault, unless its trouble
// has just ended.
func (r *run) follow(ctx context.Context, before advice, complaints []complaint) error {
	for _, c := range complaints {
		if strings.Contains(c.text, "end its members") { // that comes first, and here they end with their sessions
			continue
		}
		for _, line := range c.cures() {
			key := line
			if !r.Has("sites") {
				key += " at " + c.at.name
			}
			switch t, again := before[key]; {
			case !again:
				r.Note("%s", c.text)
				out := r.operate(ctx, c.at.instances[0], line)
				before[key] = (tried{time.Now(), out})
				if out.code == 2 {
					return plot.Faultf("advice can't be run as printed", "`%s`: %v", line, out)
				}
				return nil
			case strings.Contains(t.out.stderr, "has not answered since this instance started"):
				// Another instance has given the advice, and this one says to run the command again. The caller's limit ends that.
				r.Count(plot.Excuses, "advice is run at an instance that has only just started", 1)
				delete(before, key)
			case t.out.code != 0 && time.Since(t.at) > staleAdvice:
				return plot.Faultf("advice fails", "%s\n`%s`: %v", c.text, line, t.out)
			case time.Since(t.at) > slowAdvice:
				return plot.Faultf("advice doesn't help", "%s\n`%s`: %v", c.text, line, t.out)
			}
		}
	}
	return nil
}

// switchAsPromised runs a switch that the check has just called ready. Only a transaction can keep that from succeeding: one that its
// client keeps open on purpose, or has left behind in a fault. The operator then waits for it.
func (r *run) switchAsPromised(ctx context.Context, at *instance, line string) error {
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
		if !r.waitedForAClient(began, rep) {
			return plot.Final(err)
		}
		return err
	})
}

// waitedForAClient reports whether such a transaction explains why a switch was given up, and counts that.
func (r *run) waitedForAClient(began time.Time, rep report) bool {
	open := r.weather.since(began, causedBy(keptOpen)) || r.weather.since(began.Add(-transactionTimeout), anyFault)
	if !open || !strings.Contains(rep.Why, "did not end within") {
		return false
	}
	r.Count(plot.Excuses, "a switch is given up for a transaction that its client has left open", 1)
	return true
}

// rest is the step settle. Where other steps settle first, they act the moment that Lockstep calls itself ready.
func (r *run) rest(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	return r.writable(ctx)
}

// writable checks that every partition takes a record. The verdict is green, and nothing is broken.
func (r *run) writable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, recovery)
	defer cancel()
	for topic, writer := range map[string]string{eventsTopic: "producer", ordersTopic: "new-protocol", outputTopic: applicationGroup} {
		cl := r.crowd.client(writer)
		stop := context.AfterFunc(ctx, cl.Close)
		var records []*kgo.Record
		for p := range int32(partitions) {
			records = append(records, r.journal.send(topic, p, fmt.Sprintf("probe-%s-%d-%d", topic, p, time.Now().UnixMicro())))
		}
		err := cl.ProduceSync(ctx, records...).FirstErr()
		if stop() {
			cl.Close()
		}
		if err != nil {
			return plot.Faultf("nobody can write a topic although the verdict is green", "%s: %v", topic, err)
		}
		r.journal.tell(acknowledged, records...)
	}
	return nil
}
