package sim

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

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

// lift lets the clients go on without the other cluster, whether that is away or not.
func (r *run) lift(ctx context.Context, _ plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	at := r.inUse().awake()
	if !r.Has("zero") || at == nil || r.unsalvaged() || len(r.apart) > 0 {
		return errIdle
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	r.crowd.hurry(400 * time.Millisecond)
	r.operate(ctx, at, "lockstep lift")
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
	backoff.Sleep(ctx, d)
	if r.journal.acknowledgedSince(since, eventsTopic, ordersTopic) {
		return plot.Faultf("a protected write is acknowledged without the other site", "after %s", clock(since))
	}
	return nil
}

// outlast takes the site without clients away for a minute, and lifts nothing. The audit then finds any retry that was doubled,
// and any record that the share group has given up.
func (r *run) outlast(ctx context.Context, s plot.Step) error {
	if err := r.gather(ctx, s); err != nil || !r.Has("zero") || r.Has("goon") {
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
		groups, err := groupmove.ActiveGroups(ctx, cl, func(name string) bool { return name == readerGroup })
		if err != nil {
			return err
		}
		for _, g := range groups {
			members[i] = slices.Sorted(slices.Values(g.Members))
		}
	}
	if len(members[0]) != 2 || !slices.Equal(members[0], members[1]) {
		return plot.Faultf("a group loses a member during a hold", "%v", members)
	}
	return nil
}

// hang leaves a transaction open in front of the idempotent producer's records, which only the spool can make safe then.
func (r *run) hang(ctx context.Context, _ plot.Step) error {
	name := fmt.Sprint(hangingPrefix, r.step)
	cl := r.crowd.client(name, kgo.TransactionalID(name), kgo.TransactionTimeout(hangTimeout))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, cl.Close)()
	var records []*kgo.Record
	for p := range int32(partitions) {
		records = append(records, r.journal.send(eventsTopic, p, fmt.Sprint(name, ".", p)))
	}
	r.journal.tell(aborted, records...)
	if cl.BeginTransaction() != nil || cl.ProduceSync(ctx, records...).FirstErr() != nil {
		return errIdle
	}
	r.crowd.hurry(150 * time.Millisecond)
	return nil
}

// noteAssurance keeps what a failover's report says about protected topics.
func (r *run) noteAssurance(l *loss, rep report) {
	if !r.Has("zero") || rep.Data == "" {
		return
	}
	l.assured = rep.ZeroLoss
	r.noteTransactions(l)
	for _, t := range l.assured.Unknown {
		r.Count(plot.Events, "a report can't confirm zero loss: "+t.Cause, 1)
	}
	r.Count(plot.Events, "a report names lost offsets", len(l.assured.Lost))
	r.Count(plot.Events, "a report calls a topic whole", len(l.assured.Whole))
	if (l.assured.Conditional || l.assured.Transactions.Conditional) && !r.lifted.IsZero() {
		if m := regexp.MustCompile(`lifted the hold .*? since (.*? UTC)`).FindStringSubmatch(rep.Data); m != nil {
			l.heard, _ = time.Parse("2006-01-02 15:04:05 MST", m[1]) // no time bounds nothing
		}
		l.unheardLift = r.lifted.After(l.heard)
		if l.unheardLift {
			r.Count(plot.Excuses, "the hold was lifted after the time that the report names", 1)
		}
	}
	for _, lost := range l.assured.Lost {
		if r.held(l, lost.Topic) {
			r.Note("the report names a loss in the protected topic %s", lost.Topic)
			r.alarm = plot.Faultf("a report names a loss in a protected topic, and the audit finds none", "%s", rep.Data)
		}
	}
}

// held reports whether the verdict before a loss had called a topic protected, and nothing can have lifted its hold.
func (r *run) held(l *loss, topic string) bool {
	return slices.Contains(l.protected, topic) && !r.Has("goon") && !r.liftedBefore(l)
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

// vouched reports whether the verdict before a loss, or the report after it, rules out that a record is missing of which a client was
// told at a time.
func (a *auditor) vouched(l *loss, at place, told time.Time) bool {
	if a.held(l, at.topic) {
		return true // whatever the report admits
	}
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

	// The report accounts for a topic if it calls it whole, or if it lists what is lost and leaves nothing of it unknown.
	listed := named && !unknown
	accounted := slices.Contains(l.assured.Whole, at.topic) || listed
	return accounted && !a.liftedUnheard(l, told)
}

// uncommitted reports whether a write may be absent although zero_loss covers it. Only its commit was acknowledged without a hold.
func (a *auditor) uncommitted(l *loss, w *write) bool {
	if w.topic == eventsTopic || strings.HasPrefix(w.value, "probe") || ofPipeline(w.value) {
		return false // An acknowledged record of these kinds is part of no transaction, so it has no commit to lose.
	}
	return slices.Contains(l.assured.Undecided, w.topic) || !slices.Contains(l.assured.Whole, w.topic)
}

// promises checks that nothing is missing that zero_loss has promised. Neither an export nor a lost disk is an excuse.
func (a *auditor) promises() error {
	broken := findings{kind: "a protected record is lost"}
	for value, w := range a.journal.writes {
		if l := a.lossBefore(w.told); l != nil && w.fate == acknowledged && a.shown[w.place] != value && a.vouched(l, w.place, w.told) {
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
		if l := a.lossBefore(d.at); l != nil && a.shown[d.place] != d.value && a.vouched(l, d.place, d.at) {
			broken.add("a reader has got %q at %v at %s; %s", d.value, d.place, clock(d.at), l.said)
		}
	}
	return broken.err()
}
