package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// This file holds each bound that a verdict shows against the clusters' disks, whatever the verdict's state. What one cluster
// acknowledged before the bound must be on the other one too, in whichever direction it is copied.

// figures are the bounds of a verdict, or of one of its mirrors and waves.
type figures struct {
	LossSeconds       float64 `json:"loss_seconds"`
	GroupsBackSeconds float64 `json:"groups_back_seconds"`
}

func (v verdict) ago(seconds float64) time.Time {
	return v.At.Add(-time.Duration(seconds * float64(time.Second)))
}

// truth is what the judge of bounds remembers. Whoever has its turn may use it.
type truth struct {
	turn.Lock
	taken   int     // so many of the journal's acknowledgements are in open, or done with
	open    []write // not seen on both clusters yet
	disks   map[diskLog]*disk
	counted map[string]time.Time // when a bound first counted on a record that the copy lacked, by value
	givenUp []*givenUp
	emptied *site // it has come back empty under its clients, and is the source
	commits []commits
}

// diskLog is a partition of one cluster.
type diskLog struct {
	at *site
	place
}

// disk has the values that were read from a partition, up to the brokers' offset next.
type disk struct {
	values        map[string]bool
	next          int64
	transactional bool // some of them were written in a transaction
}

// givenUp is a cluster that the clients have left without its last records. until is zero while it may take more.
type givenUp struct {
	at    *site
	until time.Time
}

// commits are the application's offsets on the cluster that was further at a time.
type commits struct {
	at      time.Time
	offsets [partitions]int64
}

// change runs f with the turn.
func (t *truth) change(ctx context.Context, f func()) {
	if t.Acquire(context.WithoutCancel(ctx)) == nil {
		defer t.Release()
		f()
	}
}

// giveUp notes that a failover leaves a cluster's last records behind.
func (t *truth) giveUp(ctx context.Context, lost *site) {
	t.change(ctx, func() {
		t.givenUp = append(t.givenUp, &givenUp{at: lost})
		t.commits = nil
	})
}

// salvaged notes that the cluster which was given up takes no more writes.
func (t *truth) salvaged(ctx context.Context) {
	t.change(ctx, func() {
		for _, g := range t.givenUp {
			if g.until.IsZero() {
				g.until = time.Now()
			}
		}
	})
}

// wipe empties a cluster. All records have to get there again.
func (t *truth) wipe(ctx context.Context, s *site) {
	t.change(ctx, func() {
		s.cluster.Wipe()
		t.taken = 0
		t.open = nil
		t.commits = nil
		clear(t.disks)
		clear(t.counted)
	})
}

// has reports whether a cluster has a record.
func (t *truth) has(at *site, w write) bool {
	d := t.disk(at, w)
	for _, from := range []int64{d.next, 0} { // a topic that was created again begins anew
		if d.values[w.value] {
			break
		}
		d.take(at.cluster.StoredFrom(w.topic, w.partition, from))
	}
	return d.values[w.value]
}

// hasTransactions reports whether a transaction has written to a record's partition. An import does that to any topic.
func (t *truth) hasTransactions(at *site, w write) bool {
	d := t.disk(at, w)
	if !d.transactional {
		d.take(at.cluster.StoredFrom(w.topic, w.partition, d.next))
	}
	return d.transactional
}

// disk returns what has been read from a record's partition on a cluster.
func (t *truth) disk(at *site, w write) *disk {
	k := diskLog{at, w.log()}
	if t.disks == nil {
		t.disks = map[diskLog]*disk{}
	}
	if t.disks[k] == nil {
		t.disks[k] = &disk{values: map[string]bool{}}
	}
	return t.disks[k]
}

func (d *disk) take(records []*kgo.Record) {
	for _, record := range records {
		d.values[string(record.Value)] = true
		d.next = record.Offset + 1
		d.transactional = d.transactional || record.Attrs.IsTransactional()
	}
}

// leftBehind reports whether a cluster was given up while it had a record.
func (t *truth) leftBehind(on *site, w write) bool {
	return slices.ContainsFunc(t.givenUp, func(g *givenUp) bool { return g.at == on && (g.until.IsZero() || w.sent.Before(g.until)) })
}

// holdBounds judges a verdict that an instance has just given.
func (r *run) holdBounds(ctx context.Context, from *instance, v verdict) {
	r.truth.change(ctx, func() {
		acknowledged := r.journal.acknowledgedAfter(r.truth.taken)
		r.truth.taken += len(acknowledged)
		r.truth.open = append(r.truth.open, acknowledged...)
		err := r.holdLoss(v, v.figures, "")
		for _, m := range v.Mirrors {
			if err == nil && len(v.Mirrors) > 1 {
				err = r.holdLoss(v, m.figures, m.Name)
			}
		}
		if err == nil {
			err = r.holdGroups(v)
		}
		if err != nil {
			r.Note("%s says: %s", from.name, v.Text)
			r.journal.fail(err)
		}
	})
}

// holdLoss judges the bound on the records of one wave, or with an empty name that on all.
func (r *run) holdLoss(v verdict, f figures, wave string) error {
	if f.LossSeconds < 0 {
		return nil
	}
	r.Count(plot.Events, "a bound on the loss is held against the disks", 1)
	t, bound := &r.truth, v.ago(f.LossSeconds)
	var still []write
	for _, w := range t.open {
		if !w.told.Before(bound) {
			still = append(still, w) // The bound promises nothing yet for a record that was acknowledged this late.
			continue
		}
		if wave != "" && waveOf(w.topic) != wave {
			still = append(still, w) // The record belongs to another wave, which has a bound of its own.
			continue
		}
		onOld, onNew := t.has(r.old, w), t.has(r.new, w)
		on := r.old
		if onNew {
			on = r.new
		}
		switch {
		case onOld == onNew: // the audit judges a record that neither has
		case t.leftBehind(on, w), strings.HasPrefix(w.value, strayPrefix): // no client of the cluster in use has written it
		case r.other(on) == t.emptied: // the bound is about what the source has
			still = append(still, w)
		case r.journal.behindTransaction(w, bound):
			r.Count(plot.Excuses, "a bound counts on a record that waits behind an open transaction", 1)
			still = append(still, w)
		case r.onItsWay(on, w):
			r.Count(plot.Excuses, "a bound counts on a record that is on its way from the window to the copy", 1)
			still = append(still, w)
		default:
			return plot.Faultf("a bound on the loss is too low",
				"only the %s cluster has %v, but the bound is %s", on.name, &w, clock(bound))
		}
	}
	t.open = still
	return nil
}

// windowDrains is how long the mirror may take to write what it has kept behind a transaction, unless a fault holds it up.
const windowDrains = 3 * time.Second

// onItsWay reports whether a bound has only just begun to count on a record of a partition with transactions. The mirror may have
// it in memory, from where a failover would append it.
func (r *run) onItsWay(source *site, w write) bool {
	t := &r.truth
	if !t.hasTransactions(source, w) {
		return false
	}
	if t.counted == nil {
		t.counted = map[string]time.Time{}
	}
	if t.counted[w.value].IsZero() {
		t.counted[w.value] = time.Now()
	}
	return r.weather.calmSince(t.counted[w.value]) < windowDrains
}

// holdGroups judges the bound on the application's offsets. With waves, a group can live on another cluster than its topic.
func (r *run) holdGroups(v verdict) error {
	t := &r.truth
	unsalvaged := slices.ContainsFunc(t.givenUp, func(g *givenUp) bool { return g.until.IsZero() })
	if r.Has("waves") || unsalvaged || t.emptied != nil {
		return nil
	}
	here, there := r.old.committed(), r.new.committed()
	further := commits{at: time.Now()}
	for p := range partitions {
		further.offsets[p] = max(here[p], there[p])
	}
	t.commits = append(t.commits, further)
	bound := v.ago(v.GroupsBackSeconds)
	n := slices.IndexFunc(t.commits, func(c commits) bool { return !c.at.Before(bound) })
	if v.GroupsBackSeconds < 0 || n < 1 {
		return nil
	}
	r.Count(plot.Events, "a bound on the groups is held against the disks", 1)
	then := t.commits[n-1]
	for p, offset := range then.offsets {
		switch least := min(here[p], there[p]); {
		case least >= offset:
		case offset <= t.commits[0].offsets[p]: // it may be from before a loss, and only on the cluster that was given up
		case r.weather.since(then.at.Add(-time.Second), causedBy("elect", "crash")):
			// The offset waits at the copy's end until the batches under the new leader epoch are written again, as a failover would (H31).
			r.Count(plot.Excuses, "a bound counts on an offset that waits for records which an election has hidden", 1)
		default:
			return plot.Faultf("a bound on the groups is too low",
				"the application had committed %d for partition %d at %s, one cluster has %d, and the bound is %s",
				offset, p, clock(then.at), least, clock(bound))
		}
	}
	return nil
}

// committed returns the application's offsets on a cluster.
func (s *site) committed() (offsets [partitions]int64) {
	g := s.cluster.GroupInfo(applicationGroup)
	for p := range int32(partitions) {
		if g != nil {
			offsets[p] = g.Commits[eventsTopic][p].Offset
		}
	}
	return offsets
}

// create makes a topic at the brokers of the cluster in use, and later makes it again. Each time it gets a record, which the bounds
// must cover although nothing has copied it. After a failover, the topic is also the only one that needs no failback.
func (r *run) create(ctx context.Context, s plot.Step) error {
	err := r.awaitAttempt(ctx)
	if err == nil {
		err = r.mend(ctx, s)
	}
	if err != nil {
		return err
	}
	at, topic := r.inUse(), fmt.Sprintf("%s-aside-%d", mirrorName, r.step)
	for n := range 2 {
		err := r.fillAside(ctx, at, topic, fmt.Sprint(topic, ".", n), millis(s.Number(0)))
		if err == nil {
			err = at.cluster.DeleteTopic(topic)
		}
		if err != nil {
			return err
		}
	}
	return r.dropAside(ctx, topic)
}

// fillAside creates a topic with one record, and asks for verdicts for a while.
func (r *run) fillAside(ctx context.Context, at *site, topic, value string, d time.Duration) error {
	err := at.cluster.CreateTopic(topic, 1, nil)
	if err != nil {
		return err
	}
	cl := r.crowd.client("administrator", kgo.SeedBrokers(at.cluster.Addrs()...))
	defer cl.Close()
	w := write{value: value, place: place{topic: topic}, fate: acknowledged, sent: time.Now()}
	err = cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr()
	if err != nil {
		return err
	}
	w.told = time.Now()
	r.truth.change(ctx, func() { r.truth.open = append(r.truth.open, w) })
	defer r.truth.change(ctx, func() {
		r.truth.open = slices.DeleteFunc(r.truth.open, func(w write) bool { return w.topic == topic })
	})
	for pause := 20 * time.Millisecond; time.Since(w.told) < d && backoff.Sleep(ctx, pause); pause = min(2*pause, time.Second) {
		for _, i := range slices.Concat(r.new.instances, r.old.instances) {
			_, _ = r.verdictAt(ctx, i) // an instance that is starting shows no bound
		}
	}
	return nil
}
