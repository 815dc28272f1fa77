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

// logs has the value of each record that a new reader gets at an address.
type logs map[place]string

// readAll reads the topics up to their ends, which must not move.
func (r *run) readAll(ctx context.Context, address string) (logs, error) {
	cl := r.crowd.client("auditor", kgo.SeedBrokers(address), kgo.ConsumeTopics(topics()...), kgo.FetchMaxWait(time.Second))
	defer cl.Close()
	if _, err := kadm.NewClient(cl).ListEndOffsets(ctx, topics()...); err != nil {
		return nil, plot.Faultf("the topics can't be read", "at %s: %v", address, err)
	}
	all := logs{}
	for quiet := false; !quiet; {
		brief, cancel := context.WithTimeout(ctx, 2*time.Second)
		fetches := cl.PollFetches(brief)
		quiet = brief.Err() != nil
		cancel()
		if err := fetches.Err(); err != nil && !quiet {
			return nil, plot.Faultf("the topics can't be read", "at %s: %v", address, err)
		}
		for record := range fetches.RecordsAll() {
			all[placeOf(record)] = string(record.Value)
		}
	}
	return all, nil
}

// audit lets the clients finish, and holds what they were told against what can be read.
func (r *run) audit(ctx context.Context, _ plot.Step) error {
	done := make(chan struct{})
	go func() { r.crowd.producers.Wait(); close(done) }()
	select {
	case <-done:
	case <-ctx.Done():
		return plot.Faultf("a producer never finishes", "it still waits %v after the faults", patience)
	}
	if err := r.writable(ctx); err != nil {
		return err
	}
	r.restartAfterRebuild(ctx)
	backoff.Sleep(ctx, time.Second)
	// Consumers may need a session timeout to get going again. A record that is lost stays so, but asking again is cheap.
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
		r.journal.mu.Lock()
		err = a.records()
		if err == nil { // the other rules count on a write for each record
			err = cmp.Or(a.promises(), a.transactions(), a.writes(), a.deliveries(),
				a.repeats(), a.shares(), a.outputs(), a.pipelines(), a.offsets())
		}
		r.journal.mu.Unlock()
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

// auditCopy checks that the cluster that follows has the same records at the same offsets, and after a detach the brokers.
func (r *run) auditCopy(ctx context.Context, shown logs) error {
	r.Count(plot.Events, "a record is audited", len(shown))
	follower := r.other(r.inUse())
	if r.Has("sites") { // no listener shows it
		if out := r.shell(ctx, follower.instances[0], "lockstep verify --caught-up"); out.code != 0 {
			return plot.Faultf("the copy differs", "%v", out)
		}
		return nil
	}
	address, f := follower.address+":"+proxyPort, findings{kind: "the copy differs"}
	if r.detached && !r.shifted {
		address, f.kind = r.new.cluster.Addr(0), "the brokers differ after a detach"
	} else if len(follower.instances) == 0 {
		return nil
	}
	copied, err := r.readAll(ctx, address)
	if err != nil {
		return err
	}
	for _, both := range []logs{shown, copied} {
		for at := range both {
			// Topics with transactions keep only the offsets after the detach.
			if shown[at] != copied[at] && (!r.detached || at.topic == eventsTopic) {
				f.add("%v is %q at the front, and %q in the copy", at, shown[at], copied[at])
			}
		}
	}
	return f.err()
}

// findings collects the cases of one kind of fault.
type findings struct {
	kind  string
	lines []string
}

func (f *findings) add(format string, a ...any) { f.lines = append(f.lines, fmt.Sprintf(format, a...)) }

func (f *findings) err() error {
	if len(f.lines) == 0 {
		return nil
	}
	slices.Sort(f.lines)
	f.lines = slices.Compact(f.lines)
	return plot.Faultf(f.kind, "%d cases, such as:\n%s", len(f.lines), strings.Join(f.lines[:min(len(f.lines), 8)], "\n"))
}

// auditor has the rules. The journal's lock is held while it works.
type auditor struct {
	*run
	shown     logs
	atBrokers logs               // after a detach
	places    map[string][]place // by value
	kept      map[*loss]map[place]kept
	excuses   map[string]int
}

func (r *run) newAuditor(shown logs) *auditor {
	a := &auditor{run: r, shown: shown, places: map[string][]place{}, kept: map[*loss]map[place]kept{}, excuses: map[string]int{}}
	for at, value := range shown {
		a.places[value] = append(a.places[value], at)
	}
	return a
}

// records checks that each record was sent, was not aborted, and is there once.
func (a *auditor) records() error {
	invented := findings{kind: "a record is invented"}
	shown := findings{kind: "an aborted record shows"}
	twice := findings{kind: "a record is there twice"}
	for value, places := range a.places {
		switch w := a.journal.writes[value]; {
		case w == nil:
			invented.add("%q at %v", value, places)
		case w.fate == aborted:
			shown.add("%v is at %v", w, places)
		case len(places) == 2 && a.retryForgotten(w):
			a.excuses["a retry is doubled, because an instance was killed just before a failover"]++
		case len(places) > 1:
			twice.add("%v is at %v (exported: %t)", w, places, a.exported[value])
		}
	}
	return cmp.Or(invented.err(), shown.err(), twice.err())
}

// retryForgotten reports whether a record was under way when a source was lost, shortly after an instance was killed
// that may have been the only one to know its batch. docs/how-to/two-parts.md names this limit, which zero_loss removes.
func (a *auditor) retryForgotten(w *write) bool {
	// zero_loss covers the events if the history has the setting "zero", and the pipelines' output only if it also has "txn".
	unprotected := w.topic == eventsTopic && !a.Has("zero")
	if !unprotected {
		unprotected = ofPipeline(w.value) && !a.Has("txn")
	}
	return unprotected && slices.ContainsFunc(a.losses, func(l *loss) bool {
		justBefore := func(killed time.Time) bool {
			return killed.Before(l.began) && l.began.Sub(killed) < 10*time.Second
		}
		return w.sent.Before(l.began.Add(time.Second)) && w.told.After(l.began) && slices.ContainsFunc(a.kills, justBefore)
	})
}

// writes checks that each acknowledged record is at its offset. Only within a loss that was named, it may have come
// back from an export instead, or have gone with the disks.
func (a *auditor) writes() error {
	lost := findings{kind: "an acknowledged record is lost"}
	moved := findings{kind: "an acknowledged record has another offset"}
	beyond := findings{kind: "more is lost than verdict and report say"}
	for value, w := range a.journal.writes {
		if w.fate != acknowledged || a.shown[w.place] == value {
			continue
		}
		losses := a.takenBy(w.place, w.told)
		switch there := len(a.places[value]) > 0; {
		case there && a.exported[value] && slices.Contains(a.strays, value):
			a.excuses["a write past the front has come back from an export"]++
		case len(losses) == 0 && a.exported[value]:
			beyond.add("%v; %s", w, a.said())
		case there && !a.exported[value]:
			moved.add("%v is at %v", w, a.places[value])
		case there:
			a.excuses["a record of a lost source has come back from an export"]++
		case slices.ContainsFunc(losses, func(l *loss) bool { return l.disks[value] }):
			a.excuses["a record within the named loss has gone with the disks"]++
		default:
			lost.add("%v (exported: %t); %s", w, a.exported[value], a.said())
		}
	}
	return cmp.Or(lost.err(), moved.err(), beyond.err())
}

func (a *auditor) said() (text string) {
	for _, l := range a.losses {
		text += fmt.Sprintf("a loss since %s: %s ", clock(l.since), l.said)
	}
	return cmp.Or(text, "no source was lost")
}

// deliveries checks that the group has got every record, and none that the logs lack, but for those of a lost source.
func (a *auditor) deliveries() error {
	wrong := findings{kind: "a consumer gets a record that the log lacks"}
	skipped := findings{kind: "a group skips a record"}
	missing := maps.Clone(a.shown)
	for _, d := range a.journal.deliveries {
		switch w := a.journal.writes[d.value]; {
		case a.shown[d.place] == d.value:
			delete(missing, d.place)
		case a.atBrokers[d.place] == d.value && len(a.places[d.value]) > 0 && len(a.weather.between(w.sent, d.at, causedBy("detach"))) > 0:
			delete(missing, a.places[d.value][0])
			a.excuses["after a detach, a group has read an old record at the brokers' offset"]++
		case a.readBeforeLoss(d, d.at):
			a.excuses["a consumer has read a record that was lost with the source"]++
		default:
			wrong.add("at %s it gets %q at %v, where the log has %q; that is %v", clock(d.at), d.value, d.place, a.shown[d.place], w)
		}
	}
	for at, value := range missing {
		skipped.add("%v at %v", a.journal.writes[value], at)
	}
	return cmp.Or(wrong.err(), skipped.err())
}

// inPlace reports whether a record that the log has did not get there from an export.
func (a *auditor) inPlace(w *write) bool { return !a.exported[w.value] || a.shown[w.place] == w.value }

// outputs checks that the application has written one record for each event. Each loss may add one to an event that it had to read again.
func (a *auditor) outputs() error {
	skipped := findings{kind: "the application skips an input"}
	repeated := findings{kind: "the application repeats an output"}
	outputs := map[string][]*write{}
	for at, value := range a.shown {
		input, _, _ := strings.Cut(value, "/")
		if at.topic == outputTopic {
			outputs[input] = append(outputs[input], a.journal.writes[value])
		}
	}
	for at, value := range a.shown {
		slices.SortFunc(outputs[value], func(x, y *write) int { return x.sent.Compare(y.sent) })
		switch n := len(outputs[value]); {
		case at.topic != eventsTopic:
		case !slices.ContainsFunc(outputs[value], a.inPlace): // an export is no remedy, because the disks might have gone (R9)
			skipped.add("%v at %v", a.journal.writes[value], at)
		case n == 1:
		case a.repeatsExplained(at, outputs[value]):
			a.excuses["the application has repeated an output after a lost source"]++
		default:
			repeated.add("%v has the outputs %v", a.journal.writes[value], outputs[value])
		}
	}
	return cmp.Or(skipped.err(), repeated.err())
}
