package sim

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// ZeroLoss is like [Sites], but the installation protects all topics except the application's output. In a quarter of its
// histories it protects all, and transactions too.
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
	a.Set("pair", a.IntN(4) == 0) // it makes a history three times as costly, and the scene that needs it sets it
	a.Set("brokers", a.IntN(3) == 0)
	a.Set("far", a.IntN(3) > 0)
	a.Set("txn", a.IntN(4) == 0)
	if a.protectedScene(); a.IntN(4) == 0 {
		a.Add("settle")
		a.protectedScene()
	}
	return a.History
}

func (a *author) protectedScene() {
	if a.Has("txn") && a.IntN(5) > 0 { // their protection begins a little later
		a.Add("wait", 4000)
	}
	death := func() { a.Add(a.OneOf("lose", "lose", "collapse")) }
	a.Choose(
		plot.Weighted(8, a.disaster),
		plot.Weighted(4, func() { a.onNew = false; a.scene() }),
		plot.Weighted(5, func() { a.Add("switch"); a.wait(); a.disaster() }),
		plot.Weighted(8, func() { // the source dies while a mark is in doubt
			owner := func() string { // it has a successor
				a.Set("pair", !a.Has("pair"))
				return a.instance(instanceNames()[:2]...)
			}
			a.Choose(
				plot.Weighted(2, func() { a.Add("elect", newSite) }),
				plot.Weighted(2, func() { a.Add("freeze", owner(), 500+a.IntN(16000)) }),
				plot.Weighted(1, func() { a.Add("hang") }),
				plot.Weighted(1, func() { a.Add("hang"); a.wait(); a.Add("kill", a.instance(instanceNames()[:2]...)) }),
			)
			a.wait()
			death()
		}),
		plot.Weighted(2, func() { // clients go on without the destination, and it returns only after the source has died
			a.Set("goon", !a.Has("goon"))
			a.Add("blackout", newSite)
			a.Add("wait", 3000+a.IntN(6000))
			a.Add(a.OneOf("lose", "collapse"))
		}),
		plot.Weighted(2, func() { a.faults(); a.Add("lift"); a.wait(); death() }),
		plot.Weighted(1, func() { a.Add("strand"); a.wait() }),
		plot.Weighted(1, func() { a.Add("outlast") }),
		plot.Weighted(2, func() {
			a.Add("begin-switch", a.IntN(1<<(5+a.IntN(5))))
			a.Add("die", a.OneOf(oldSite, newSite))
		}),
	)
}

// zeroLossKey returns what the mirror's entry has beside the usual keys.
func (r *run) zeroLossKey() string {
	switch {
	case !r.Has("zero"):
		return ""
	case r.Has("txn") && r.Has("goon"):
		return ", zero_loss: {transactions: true, without_standby: go_on}"
	case r.Has("txn"):
		return ", zero_loss: {transactions: true}"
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
		Transactions standing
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
		Unknown      []struct{ Topic, Cause string }
		Transactions standing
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
	if err := r.heldFor(ctx, 12*time.Second); err != nil {
		return err
	}
	return r.lift(ctx, s)
}

func (r *run) heldFor(ctx context.Context, d time.Duration) error {
	since := time.Now()
	if backoff.Sleep(ctx, d); r.journal.acknowledgedSince(since, eventsTopic, ordersTopic) {
		return plot.Faultf("a protected write is acknowledged without the other site", "after %s", clock(since))
	}
	return nil
}

// outlast takes the site without clients away for a minute, and lifts nothing. The audit then finds any retry that was doubled,
// and any record that the share group has given up.
func (r *run) outlast(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil || !r.Has("zero") || r.Has("goon") {
		return cmp.Or(err, errIdle)
	}
	r.darken(ctx, r.other(r.inUse()))
	cl := r.crowd.client("administrator", kgo.SeedBrokers(r.inUse().cluster.Addr(0)))
	defer cl.Close()
	var members [2][]string
	for i, d := range []time.Duration{25 * time.Second, 35 * time.Second} { // those of an earlier stay have timed out by then
		if err := r.heldFor(ctx, d); err != nil {
			return err
		}
		groups, err := kadm.NewClient(cl).DescribeGroups(ctx, readerGroup)
		if err != nil {
			return err
		}
		for _, m := range groups[readerGroup].Members {
			members[i] = append(members[i], m.MemberID)
		}
		slices.Sort(members[i])
	}
	if len(members[0]) != 2 || !slices.Equal(members[0], members[1]) {
		return plot.Faultf("a group loses a member during a hold", "%v", members)
	}
	return nil
}

// hang leaves a transaction open in front of the idempotent producer's records, which only the spool can make safe then.
func (r *run) hang(ctx context.Context, _ plot.Step) error {
	name := fmt.Sprint("hanging-", r.step)
	cl := r.crowd.client(name, kgo.TransactionalID(name), kgo.TransactionTimeout(10*time.Second))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, cl.Close)()
	var records []*kgo.Record
	for p := range int32(partitions) {
		records = append(records, r.journal.send(eventsTopic, p, fmt.Sprint(name, ".", p)))
	}
	if r.journal.tell(aborted, records...); cl.BeginTransaction() != nil || cl.ProduceSync(ctx, records...).FirstErr() != nil {
		return errIdle
	}
	r.crowd.hurry(150 * time.Millisecond)
	return nil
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
	r.noteTransactions(l)
	for _, t := range l.assured.Unknown {
		r.Count(plot.Events, "a report can't confirm zero loss: "+t.Cause, 1)
	}
	r.Count(plot.Events, "a report names lost offsets", len(l.assured.Lost))
	r.Count(plot.Events, "a report calls a topic whole", len(l.assured.Whole))
	if (l.assured.Conditional || l.assured.Transactions.Conditional) && !r.lifted.IsZero() {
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
	return w.topic != eventsTopic && !strings.HasPrefix(w.value, "probe") &&
		(slices.Contains(l.assured.Undecided, w.topic) || !slices.Contains(l.assured.Whole, w.topic))
}

// heldThroughout reports whether zero_loss has kept a write to a partition of events unanswered from one time until another.
func (a *auditor) heldThroughout(partition int32, from, to time.Time) bool {
	for _, w := range a.journal.writes {
		if a.Has("zero") && w.topic == eventsTopic && w.partition == partition && !w.sent.After(from) && w.told.After(to) {
			return true
		}
	}
	return false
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
	uncommitted := func(d delivery) bool { // a share group gets those too
		w := a.journal.writes[d.value]
		return w != nil && (w.fate == aborted || w.topic == ordersTopic)
	}
	for _, d := range slices.Concat(a.journal.deliveries, slices.DeleteFunc(slices.Clone(a.journal.shared), uncommitted)) {
		if l := a.lossBefore(d.at); l != nil && a.shown[d.place] != d.value && a.vouched(l, d.place) {
			broken.add("a reader has got %q at %v at %s; %s", d.value, d.place, clock(d.at), l.said)
		}
	}
	return broken.err()
}
