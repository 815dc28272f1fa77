package sim

import (
	"context"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// ZeroLoss is like [Sites], but the installation protects all topics except the application's output.
func ZeroLoss(main func(ctx context.Context, args []string, stdout, stderr io.Writer) int) plot.Series {
	s := Series(main)
	s.Generate = generateZeroLoss
	return s
}

func generateZeroLoss(seed uint64) plot.History {
	a := &author{Author: plot.NewAuthor(seed)}
	for _, word := range []string{"sites", "peer", "zero"} {
		a.Set(word, true)
	}
	a.Set("goon", a.IntN(5) == 0)
	a.Set("pair", a.IntN(2) > 0)
	a.Set("brokers", a.IntN(2) > 0)
	a.Set("far", a.IntN(3) > 0)
	for range 1 + a.IntN(2) {
		a.Choose(
			plot.Weighted(4, func() { a.disaster(); a.Add("settle") }),
			plot.Weighted(2, func() { a.onNew = false; a.scene() }),
			plot.Weighted(2, func() { a.Add("switch"); a.wait(); a.disaster(); a.Add("settle") }),
			plot.Weighted(1, func() { a.Add("strand"); a.wait() }),
			plot.Weighted(1, func() { a.faults(); a.Add("lift"); a.wait(); a.disaster(); a.Add("settle") }),
			plot.Weighted(1, func() {
				a.Add("settle")
				a.Add("begin-switch", a.IntN(1<<(5+a.IntN(5))))
				a.Add("die", a.OneOf(oldSite, newSite))
			}),
		)
	}
	return a.History
}

// zeroLossKey returns what the mirror's entry has beside the usual keys.
func (r *run) zeroLossKey() string {
	switch {
	case !r.Has("zero"):
		return ""
	case r.Has("goon"):
		return ", zero_loss: {topics: [" + eventsTopic + ", " + ordersTopic + "], without_standby: go_on}"
	}
	return ", zero_loss: {topics: [" + eventsTopic + ", " + ordersTopic + "]}"
}

type (
	// protection is the verdict's part.
	protection struct {
		Topics []struct {
			Topic     string
			Protected bool
		}
	}
	// assurance is the report's.
	assurance struct {
		Whole, Undecided []string
		Conditional      bool
		Lost             []struct {
			Topic     string
			Partition int32
			From      int64
		}
		Unknown []struct{ Topic, Cause string }
	}
)

func (p protection) protected() (topics []string) {
	for _, t := range p.Topics {
		if t.Protected {
			topics = append(topics, t.Topic)
		}
	}
	return topics
}

// lift declares the cluster without clients lost, whether it is or not.
func (r *run) lift(ctx context.Context, _ plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	at := r.inUse().awake()
	if !r.Has("zero") || at == nil || r.unsalvaged() {
		return errIdle
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	r.trySwitch(ctx, at, "lockstep switch --mirror "+mirrorName+" --json --lost --to "+r.inUse().name)
	r.lifted = time.Now()
	return nil
}

// standStill checks that no protected write is acknowledged without the other site, and then lifts the hold.
func (r *run) standStill(ctx context.Context, s plot.Step) error {
	if !r.Has("zero") || r.Has("goon") {
		return nil
	}
	since := time.Now()
	backoff.Sleep(ctx, 12*time.Second)
	if r.journal.acknowledgedSince(since, eventsTopic, ordersTopic) {
		return plot.Faultf("a protected write is acknowledged without the other site", "after %s", clock(since))
	}
	return r.lift(ctx, s)
}

// settleDispute chooses the cluster in use, if a lift and a failover have passed each other.
func (r *run) settleDispute(ctx context.Context, complaints []complaint) {
	if !r.lifted.IsZero() && slices.ContainsFunc(complaints, func(c complaint) bool { return strings.Contains(c.text, "says: both clusters take writes") }) {
		r.trySwitch(ctx, r.inUse().instances[0], "lockstep switch --mirror "+mirrorName+" --json --lost --to "+r.inUse().name)
	}
}

// noteAssurance keeps what a failover's report says about protected topics.
func (r *run) noteAssurance(l *loss, rep report) error {
	if !r.Has("zero") || rep.Data == "" {
		return nil
	}
	l.assured = rep.ZeroLoss
	for _, t := range l.assured.Unknown {
		r.Count(plot.Events, "a report can't confirm zero loss: "+t.Cause, 1)
	}
	r.Count(plot.Events, "a report names lost offsets", len(l.assured.Lost))
	r.Count(plot.Events, "a report calls a topic whole", len(l.assured.Whole))
	if l.assured.Conditional && !r.lifted.IsZero() {
		var heard time.Time
		if m := regexp.MustCompile(`lifted the hold .*? since (.*? UTC)`).FindStringSubmatch(rep.Data); m != nil {
			heard, _ = time.Parse("2006-01-02 15:04:05 MST", m[1]) // no time bounds nothing
		}
		if l.unheardLift = r.lifted.After(heard); l.unheardLift {
			r.Count(plot.Excuses, "the hold was lifted after the time that the report names", 1)
		}
	}
	for _, lost := range l.assured.Lost {
		if slices.Contains(l.protected, lost.Topic) && !r.Has("goon") && !r.lifted.After(l.began.Add(-time.Minute)) {
			return plot.Faultf("a report names a loss in a protected topic", "%s", rep.Data)
		}
	}
	return nil
}

// lossBefore returns the loss that can have taken something of which a client was told at a time, or nil.
func (a *auditor) lossBefore(t time.Time) *loss {
	for _, l := range a.losses {
		if l.until.IsZero() || t.Before(l.until) {
			return l
		}
	}
	return nil
}

// vouched reports whether the verdict before a loss, or the report after it, rules out that a record is missing.
func (a *auditor) vouched(l *loss, at place) bool {
	named, unknown := false, false
	for _, lost := range l.assured.Lost {
		if lost.Topic == at.topic && lost.Partition == at.partition && lost.From <= at.offset {
			return false
		}
		named = named || lost.Topic == at.topic
	}
	for _, t := range l.assured.Unknown {
		unknown = unknown || t.Topic == at.topic
	}
	reported := (slices.Contains(l.assured.Whole, at.topic) || named && !unknown) && !l.unheardLift
	return reported || slices.Contains(l.protected, at.topic) && !a.Has("goon") && !a.lifted.After(l.began.Add(-time.Minute))
}

// uncommitted reports whether a write may be absent although zero_loss covers it. Only its commit was acknowledged without a hold.
func (a *auditor) uncommitted(l *loss, w *write) bool {
	return w.topic == ordersTopic && !strings.HasPrefix(w.value, "probe") &&
		(slices.Contains(l.assured.Undecided, w.topic) || !slices.Contains(l.assured.Whole, w.topic))
}

// promises checks that nothing is missing that zero_loss has promised. Neither an export nor a lost disk is an excuse.
func (a *auditor) promises() error {
	broken := findings{kind: "a protected record is lost"}
	for value, w := range a.journal.writes {
		if l := a.lossBefore(w.told); l != nil && w.fate == acknowledged && a.shown[w.place] != value && a.vouched(l, w.place) {
			if a.uncommitted(l, w) {
				a.excuses["a commit is lost with the source, because zero_loss holds only the records"]++
			} else {
				broken.add("%v; %s", w, l.said)
			}
		}
	}
	for _, d := range a.journal.deliveries {
		if l := a.lossBefore(d.at); l != nil && a.shown[d.place] != d.value && a.vouched(l, d.place) {
			broken.add("a reader has got %q at %v at %s; %s", d.value, d.place, clock(d.at), l.said)
		}
	}
	return broken.err()
}
