package sim

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// topicContents maps each topic, partition and offset to the value of the record that a new consumer reads there.
type topicContents map[location]string

// readAll reads all test topics from address, up to their ends. No producer may write meanwhile.
func (r *run) readAll(ctx context.Context, address string) (topicContents, error) {
	cl := r.workload.client("auditor", kgo.SeedBrokers(address), kgo.ConsumeTopics(topics()...), kgo.FetchMaxWait(time.Second))
	defer cl.Close()
	if _, err := kadm.NewClient(cl).ListEndOffsets(ctx, topics()...); err != nil {
		return nil, plot.Faultf("the topics can't be read", "at %s: %v", address, err)
	}
	all := topicContents{}
	for idle := false; !idle; {
		brief, cancel := context.WithTimeout(ctx, 2*time.Second)
		fetches := cl.PollFetches(brief)
		idle = brief.Err() != nil
		cancel()
		if err := fetches.Err(); err != nil && !idle {
			return nil, plot.Faultf("the topics can't be read", "at %s: %v", address, err)
		}
		for record := range fetches.RecordsAll() {
			all[locationOf(record)] = string(record.Value)
		}
	}
	return all, nil
}

// audit is the final check of a history. It waits for the producers to finish, and compares what the clients have observed with what can be
// read from the topics.
func (r *run) audit(ctx context.Context, _ plot.Step) error {
	done := make(chan struct{})
	go func() { r.workload.producers.Wait(); close(done) }()
	select {
	case <-done:
	case <-ctx.Done():
		return plot.Faultf("a producer never finishes", "it still waits %v after the faults", stepTimeout)
	}
	if err := r.checkWritable(ctx); err != nil {
		return err
	}
	r.restartAfterRebuild(ctx)
	backoff.Sleep(ctx, time.Second)
	// Consumers may need a session timeout to resume, so the checks are retried. Retrying can't bring back a lost record, but it is cheap.
	var excuses map[string]int
	err := plot.Poll(ctx, time.Minute, func() error {
		shown, err := r.readAll(ctx, r.new.address+":"+frontPort)
		if err != nil {
			return err
		}
		a := r.newAuditor(shown)
		if r.detached {
			a.atBrokers, err = r.readAll(ctx, r.new.cluster.Addr(0))
			if err != nil {
				return err
			}
		}
		r.observed.mu.Lock()
		err = a.checkRecords()
		if err == nil { // the other checks assume that each record in the topics has a known write
			err = cmp.Or(a.checkZeroLoss(), a.checkTransactions(), a.checkWrites(), a.checkDeliveries(),
				a.checkRepeats(), a.checkShares(), a.checkOutputs(), a.checkPipelines(), a.checkOffsets())
		}
		r.observed.mu.Unlock()
		excuses = a.excuses
		if err != nil {
			return err
		}
		return r.auditCopy(ctx, shown)
	})
	for excuse, n := range excuses {
		r.Count(plot.Excuses, excuse, n)
	}
	return err
}

// auditCopy checks that the destination has the same records at the same offsets as shown. After a detach, it checks the brokers of the new
// cluster instead.
func (r *run) auditCopy(ctx context.Context, shown topicContents) error {
	r.Count(plot.Events, "a record is audited", len(shown))
	follower := r.other(r.inUse())
	if r.Has("sites") { // no listener serves the destination's copy
		if out := r.shell(ctx, follower.instances[0], "lockstep verify --caught-up"); out.Code != 0 {
			return plot.Faultf("the copy differs", "%v", out.OneLine())
		}
		return nil
	}
	address, f := follower.address+":"+proxyPort, violations{kind: "the copy differs"}
	if r.detached && !r.shifted {
		address, f.kind = r.new.cluster.Addr(0), "the brokers differ after a detach"
	} else if len(follower.instances) == 0 {
		return nil
	}
	copied, err := r.readAll(ctx, address)
	if err != nil {
		return err
	}
	for _, both := range []topicContents{shown, copied} {
		for at := range both {
			// Topics with transactions have equal offsets only for records written after the detach, so they are not compared.
			if shown[at] != copied[at] && (!r.detached || at.topic == eventsTopic) {
				f.add("%v is %q at the front, and %q in the copy", at, shown[at], copied[at])
			}
		}
	}
	return f.err()
}

// violations collects all cases in which one rule of the simulation was broken, to report them as a single error.
type violations struct {
	kind  string
	lines []string
}

func (f *violations) add(format string, a ...any) {
	f.lines = append(f.lines, fmt.Sprintf(format, a...))
}

func (f *violations) err() error {
	if len(f.lines) == 0 {
		return nil
	}
	slices.Sort(f.lines)
	f.lines = slices.Compact(f.lines)
	return plot.Faultf(f.kind, "%d cases, such as:\n%s", len(f.lines), strings.Join(f.lines[:min(len(f.lines), 8)], "\n"))
}

// auditor checks the rules at the end of a simulation run, by comparing the topics' contents with what the clients have observed. The
// caller holds the lock of the observations during the checks.
type auditor struct {
	*run
	// shown holds the records that a consumer reads through the front.
	shown     topicContents
	atBrokers topicContents         // what the brokers themselves serve; set only after a detach
	locations map[string][]location // where each value occurs in shown
	survivors map[*loss]map[location]survivors
	excuses   map[string]int
}

func (r *run) newAuditor(shown topicContents) *auditor {
	a := &auditor{
		run:       r,
		shown:     shown,
		locations: map[string][]location{},
		survivors: map[*loss]map[location]survivors{},
		excuses:   map[string]int{},
	}
	for at, value := range shown {
		a.locations[value] = append(a.locations[value], at)
	}
	return a
}

// checkRecords checks that each record in the topics was sent by a client, was not aborted, and occurs only once.
func (a *auditor) checkRecords() error {
	invented := violations{kind: "a record is invented"}
	shown := violations{kind: "an aborted record shows"}
	twice := violations{kind: "a record is there twice"}
	for value, locations := range a.locations {
		switch w := a.observed.writes[value]; {
		case w == nil:
			invented.add("%q at %v", value, locations)
		case w.outcome == aborted:
			shown.add("%v is at %v", w, locations)
		case len(locations) == 2 && a.mayBeDoubledRetry(w):
			a.excuses["a retry is doubled, because an instance was killed just before a failover"]++
		case len(locations) > 1:
			twice.add("%v is at %v (exported: %t)", w, locations, a.exported[value])
		}
	}
	return cmp.Or(invented.err(), shown.err(), twice.err())
}

// mayBeDoubledRetry reports whether w was in flight when a source was lost, shortly after an instance was killed. That instance may have
// been the only one that knew the record's batch, so the producer's retry can't be recognised as a duplicate. docs/how-to/two-parts.md
// documents this limit, which zero_loss removes.
func (a *auditor) mayBeDoubledRetry(w *write) bool {
	// zero_loss covers the events if the history has the setting "zero", and the pipelines' output only if it also has "txn".
	unprotected := w.topic == eventsTopic && !a.Has("zero")
	if !unprotected {
		unprotected = isPipelineOutput(w.value) && !a.Has("txn")
	}
	return unprotected && slices.ContainsFunc(a.losses, func(l *loss) bool {
		justBefore := func(killed time.Time) bool {
			return killed.Before(l.began) && l.began.Sub(killed) < 10*time.Second
		}
		return w.sent.Before(l.began.Add(time.Second)) && w.outcomeAt.After(l.began) && slices.ContainsFunc(a.kills, justBefore)
	})
}

// checkWrites checks that each acknowledged record is at its offset. The exception is a record within a loss of which Lockstep had warned:
// it may have been restored from an export, or have been wiped with the lost cluster's disks.
func (a *auditor) checkWrites() error {
	lost := violations{kind: "an acknowledged record is lost"}
	moved := violations{kind: "an acknowledged record has another offset"}
	beyond := violations{kind: "more is lost than verdict and report say"}
	for value, w := range a.observed.writes {
		if w.outcome != acknowledged || a.shown[w.location] == value {
			continue
		}
		losses := a.lossesExplaining(w.location, w.outcomeAt)
		switch there := len(a.locations[value]) > 0; {
		case there && a.exported[value] && slices.Contains(a.acceptedProbes, value):
			a.excuses["a write past the front has come back from an export"]++
		case len(losses) == 0 && a.exported[value]:
			beyond.add("%v; %s", w, a.describeLosses())
		case there && !a.exported[value]:
			moved.add("%v is at %v", w, a.locations[value])
		case there:
			a.excuses["a record of a lost source has come back from an export"]++
		case slices.ContainsFunc(losses, func(l *loss) bool { return l.wipedValues[value] }):
			a.excuses["a record within the named loss has gone with the disks"]++
		default:
			lost.add("%v (exported: %t); %s", w, a.exported[value], a.describeLosses())
		}
	}
	return cmp.Or(lost.err(), moved.err(), beyond.err())
}

func (a *auditor) describeLosses() (text string) {
	for _, l := range a.losses {
		text += fmt.Sprintf("a loss since %s: %s ", formatTime(l.safeUntil), l.statements)
	}
	return cmp.Or(text, "no source was lost")
}

// checkDeliveries checks that the consumer group has received every record in the topics. It also checks that the group has received no
// other records, except records that were lost with a source.
func (a *auditor) checkDeliveries() error {
	wrong := violations{kind: "a consumer gets a record that the log lacks"}
	skipped := violations{kind: "a group skips a record"}
	missing := maps.Clone(a.shown)
	for _, d := range a.observed.deliveries {
		switch w := a.observed.writes[d.value]; {
		case a.shown[d.location] == d.value:
			delete(missing, d.location)
		case a.atBrokers[d.location] == d.value && len(a.locations[d.value]) > 0 && len(a.disturbances.between(w.sent, d.at, causedBy("detach"))) > 0:
			delete(missing, a.locations[d.value][0])
			a.excuses["after a detach, a group has read an old record at the brokers' offset"]++
		case a.readBeforeLoss(d, d.at):
			a.excuses["a consumer has read a record that was lost with the source"]++
		default:
			wrong.add("at %s it gets %q at %v, where the log has %q; that is %v",
				formatTime(d.at), d.value, d.location, a.shown[d.location], w)
		}
	}
	for at, value := range missing {
		skipped.add("%v at %v", a.observed.writes[value], at)
	}
	return cmp.Or(wrong.err(), skipped.err())
}

// survived reports whether w, which the log contains, is there without the help of an export and import.
func (a *auditor) survived(w *write) bool {
	return !a.exported[w.value] || a.shown[w.location] == w.value
}

// checkOutputs checks that the application has written one output for each event. Each lost source may cause one more output for an event
// that the application had to read again.
func (a *auditor) checkOutputs() error {
	skipped := violations{kind: "the application skips an input"}
	repeated := violations{kind: "the application repeats an output"}
	outputs := map[string][]*write{}
	for at, value := range a.shown {
		input, _, _ := strings.Cut(value, "/")
		if at.topic == outputTopic {
			outputs[input] = append(outputs[input], a.observed.writes[value])
		}
	}
	for at, value := range a.shown {
		slices.SortFunc(outputs[value], func(x, y *write) int { return x.sent.Compare(y.sent) })
		switch n := len(outputs[value]); {
		case at.topic != eventsTopic:
		case !slices.ContainsFunc(outputs[value], a.survived):
			// An output from an export doesn't count, because the lost disks might have been wiped (R9).
			skipped.add("%v at %v", a.observed.writes[value], at)
		case n == 1:
		case a.repeatsExplained(at, outputs[value]):
			a.excuses["the application has repeated an output after a lost source"]++
		default:
			repeated.add("%v has the outputs %v", a.observed.writes[value], outputs[value])
		}
	}
	return cmp.Or(skipped.err(), repeated.err())
}
