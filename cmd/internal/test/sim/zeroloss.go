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

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// zeroLossKey returns the YAML for the key zero_loss in the mirror's configuration, or "" if the history doesn't use zero_loss.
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

// lift runs `lockstep lift`, so that the clients continue without the other cluster, whether that cluster is down or not.
func (r *run) lift(ctx context.Context, _ plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	at := r.inUse().activeInstance()
	if !r.Has("zero") || at == nil || r.awaitsSalvage() || len(r.apart) > 0 {
		return errNothingToDo
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	r.workload.speedUp(400 * time.Millisecond)
	r.operate(ctx, at, "lockstep lift")
	r.lifted = time.Now()
	return nil
}

// checkHoldThenLift checks that no protected write is acknowledged while the other site is down, and then lifts the hold.
func (r *run) checkHoldThenLift(ctx context.Context, s plot.Step) error {
	if !r.Has("zero") || r.Has("goon") {
		return nil
	}
	if err := r.checkHeldFor(ctx, 12*time.Second); err != nil {
		return err
	}
	return r.lift(ctx, s)
}

func (r *run) checkHeldFor(ctx context.Context, d time.Duration) error {
	since := time.Now()
	backoff.Sleep(ctx, d)
	if r.observed.acknowledgedSince(since, eventsTopic, ordersTopic) {
		return plot.Faultf("a protected write is acknowledged without the other site", "after %s", formatTime(since))
	}
	return nil
}

// outlast kills the site without clients for a minute, and doesn't lift the hold. The final audit then finds any retry that was duplicated,
// and any record that the share group has given up on.
func (r *run) outlast(ctx context.Context, s plot.Step) error {
	if err := r.reuniteWaves(ctx, s); err != nil || !r.Has("zero") || r.Has("goon") {
		return cmp.Or(err, errNothingToDo)
	}
	r.killSite(ctx, r.other(r.inUse()))
	cl := r.workload.client("administrator", kgo.SeedBrokers(r.inUse().cluster.Addr(0)))
	defer cl.Close()
	var members [2][]string
	for i, d := range []time.Duration{25 * time.Second, 35 * time.Second} {
		// members from the group's earlier time on this cluster have expired by then
		if err := r.checkHeldFor(ctx, d); err != nil {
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

// hang leaves a transaction open ahead of the idempotent producer's records. Only the spool can then get these records to the other
// cluster.
func (r *run) hang(ctx context.Context, _ plot.Step) error {
	name := fmt.Sprint(hangingPrefix, r.step)
	cl := r.workload.client(name, kgo.TransactionalID(name), kgo.TransactionTimeout(hangTimeout))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, cl.Close)()
	var records []*kgo.Record
	for p := range int32(partitions) {
		records = append(records, r.observed.newRecord(eventsTopic, p, fmt.Sprint(name, ".", p)))
	}
	r.observed.setOutcome(aborted, records...)
	if cl.BeginTransaction() != nil || cl.ProduceSync(ctx, records...).FirstErr() != nil {
		return errNothingToDo
	}
	r.workload.speedUp(150 * time.Millisecond)
	return nil
}

// storeZeroLoss stores in l what the failover's report says about protected topics.
func (r *run) storeZeroLoss(l *loss, rep operator.SwitchReport) {
	if !r.Has("zero") || rep.Data == "" {
		return
	}
	l.reported = rep.ZeroLoss
	r.countTxnGuarantee(l)
	for _, t := range l.reported.Unknown {
		r.Count(plot.Events, "a report can't confirm zero loss: "+t.Cause, 1)
	}
	r.Count(plot.Events, "a report names lost offsets", len(l.reported.Lost))
	r.Count(plot.Events, "a report calls a topic whole", len(l.reported.Whole))
	if (l.reported.Conditional || l.reported.Transactions.Conditional) && !r.lifted.IsZero() {
		if m := regexp.MustCompile(`lifted the hold .*? since (.*? UTC)`).FindStringSubmatch(rep.Data); m != nil {
			l.noLiftSince, _ = time.Parse("2006-01-02 15:04:05 MST", m[1]) // after an error, the time is zero, and so precedes every lift
		}
		l.unreportedLift = r.lifted.After(l.noLiftSince)
		if l.unreportedLift {
			r.Count(plot.Excuses, "the hold was lifted after the time that the report names", 1)
		}
	}
	for _, lost := range l.reported.Lost {
		if r.wasProtected(l, lost.Topic) {
			r.Logf("the report names a loss in the protected topic %s", lost.Topic)
			r.falseAlarm = plot.Faultf("a report names a loss in a protected topic, and the audit finds none", "%s", rep.Data)
		}
	}
}

// wasProtected reports whether the verdict before the loss l called the topic protected, and nothing can have lifted the topic's hold.
func (r *run) wasProtected(l *loss, topic string) bool {
	return slices.Contains(l.protected, topic) && !r.Has("goon") && !r.liftedBefore(l)
}

// lossBefore returns the loss that can have removed a record which was acknowledged or delivered at the time t, or nil.
func (a *auditor) lossBefore(t time.Time) *loss {
	for _, l := range a.losses {
		if l.closedAt.IsZero() || t.Before(l.closedAt) {
			return l
		}
	}
	return nil
}

// guaranteed reports whether the verdict before the loss l, or the report after it, guarantees that the record at the given location is not
// missing. observedAt is when the record was acknowledged or delivered.
func (a *auditor) guaranteed(l *loss, at location, observedAt time.Time) bool {
	if a.wasProtected(l, at.topic) {
		return true // even if the report lists the record as lost
	}
	named, unknown := false, false
	for _, lost := range l.reported.Lost {
		if lost.Topic == at.topic && lost.Partition == at.partition && lost.From <= at.offset {
			return false
		}
		named = named || lost.Topic == at.topic
	}
	for _, t := range l.reported.Unknown {
		unknown = unknown || t.Topic == at.topic
	}

	// The report accounts for a topic if it calls the topic whole, or if it lists the topic's lost offsets and calls nothing about the
	// topic unknown.
	listed := named && !unknown
	accounted := slices.Contains(l.reported.Whole, at.topic) || listed
	return accounted && !a.afterUnreportedLift(l, observedAt)
}

// commitMayBeLost reports whether a transactional write may be absent although zero_loss covers its topic. The reason is that the records
// were held, but the commit was acknowledged without a hold.
func (a *auditor) commitMayBeLost(l *loss, w *write) bool {
	if w.topic == eventsTopic || strings.HasPrefix(w.value, "probe") || isPipelineOutput(w.value) {
		return false // An acknowledged record of these kinds is part of no transaction, so it has no commit to lose.
	}
	return slices.Contains(l.reported.Undecided, w.topic) || !slices.Contains(l.reported.Whole, w.topic)
}

// checkZeroLoss checks that no record is missing which zero_loss has guaranteed. A record counts as missing even if it was restored from an
// export, or if the lost disks were wiped.
func (a *auditor) checkZeroLoss() error {
	broken := violations{kind: "a protected record is lost"}
	for value, w := range a.observed.writes {
		if l := a.lossBefore(w.outcomeAt); l != nil && w.outcome == acknowledged && a.shown[w.location] != value && a.guaranteed(l, w.location, w.outcomeAt) {
			if a.commitMayBeLost(l, w) {
				a.excuses["a commit is lost with the source, because zero_loss holds only the records"]++
			} else {
				broken.add("%v; %s", w, l.statements)
			}
		}
	}
	uncommitted := func(d delivery) bool { // a share group also receives uncommitted records
		w := a.observed.writes[d.value]
		return w != nil && (w.outcome == aborted || w.topic == ordersTopic)
	}
	for _, d := range slices.Concat(a.observed.deliveries, slices.DeleteFunc(slices.Clone(a.observed.shareDeliveries), uncommitted)) {
		if l := a.lossBefore(d.at); l != nil && a.shown[d.location] != d.value && a.guaranteed(l, d.location, d.at) {
			broken.add("a reader has got %q at %v at %s; %s", d.value, d.location, formatTime(d.at), l.statements)
		}
	}
	return broken.err()
}
