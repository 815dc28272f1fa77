package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// This file checks each bound on the loss that a verdict shows against the clusters' disks, whatever the verdict's state. A record that one
// cluster acknowledged before the bound must also be on the other cluster, in whichever direction it is mirrored.

// boundsChecker holds the state with which the simulation checks a verdict's bounds on data loss against the clusters' disks. The embedded
// Turn is the lock for all fields.
type boundsChecker struct {
	ctxsync.Lock
	acksLoaded  int     // how many of the acknowledged writes have been added to unconfirmed so far
	unconfirmed []write // acknowledged writes that have not been found on both clusters yet
	disks       map[diskKey]*diskContents
	firstMissed map[string]time.Time // by value: when a bound first covered a record that the copy didn't have
	abandoned   []*abandonedCluster
	emptied     *site // the source, if it has come back empty while the clients still use it
	commits     []commitSnapshot
}

// diskKey identifies one partition on one of the two clusters. It is the key under which the partition's contents are cached.
type diskKey struct {
	at *site
	location
}

// diskContents caches the record values that have been read from one partition's disk, up to the broker's offset next.
type diskContents struct {
	values        map[string]bool
	next          int64
	transactional bool // some of the records were written in a transaction
}

// abandonedCluster is a cluster from which the clients failed over before its last records were copied. until is the time from which it
// accepted no more writes, and is zero before then.
type abandonedCluster struct {
	at    *site
	until time.Time
}

// commitSnapshot holds the test application's committed offsets at one time: for each partition, the higher of the two clusters' offsets.
// It is used to check the verdict's bound on how far groups would go back.
type commitSnapshot struct {
	at      time.Time
	offsets [partitions]int64
}

// withLock runs f while it holds the checker's lock.
func (t *boundsChecker) withLock(ctx context.Context, f func()) {
	if t.Acquire(context.WithoutCancel(ctx)) == nil {
		defer t.Release()
		f()
	}
}

// markAbandoned remembers that a failover leaves the last records of the lost site behind.
func (t *boundsChecker) markAbandoned(ctx context.Context, lost *site) {
	t.withLock(ctx, func() {
		t.abandoned = append(t.abandoned, &abandonedCluster{at: lost})
		t.commits = nil
	})
}

// markSalvaged remembers that the abandoned clusters accept no more writes.
func (t *boundsChecker) markSalvaged(ctx context.Context) {
	t.withLock(ctx, func() {
		for _, g := range t.abandoned {
			if g.until.IsZero() {
				g.until = time.Now()
			}
		}
	})
}

// wipe empties the cluster of s, and resets the checker, because all records must be copied to that cluster again.
func (t *boundsChecker) wipe(ctx context.Context, s *site) {
	t.withLock(ctx, func() {
		s.cluster.Wipe()
		t.acksLoaded = 0
		t.unconfirmed = nil
		t.commits = nil
		clear(t.disks)
		clear(t.firstMissed)
	})
}

// has reports whether the record w is on the disks of the site at.
func (t *boundsChecker) has(at *site, w write) bool {
	d := t.disk(at, w)
	for _, from := range []int64{d.next, 0} { // the second pass starts at 0, because the topic may have been recreated
		if d.values[w.value] {
			break
		}
		d.add(at.cluster.StoredFrom(w.topic, w.partition, from))
	}
	return d.values[w.value]
}

// hasTransactions reports whether a transaction has written to the partition of w. This can be true of any topic, because an import writes
// in transactions.
func (t *boundsChecker) hasTransactions(at *site, w write) bool {
	d := t.disk(at, w)
	if !d.transactional {
		d.add(at.cluster.StoredFrom(w.topic, w.partition, d.next))
	}
	return d.transactional
}

// disk returns the cached contents of the partition of w at the given site.
func (t *boundsChecker) disk(at *site, w write) *diskContents {
	k := diskKey{at, w.partitionKey()}
	if t.disks == nil {
		t.disks = map[diskKey]*diskContents{}
	}
	if t.disks[k] == nil {
		t.disks[k] = &diskContents{values: map[string]bool{}}
	}
	return t.disks[k]
}

func (d *diskContents) add(records []*kgo.Record) {
	for _, record := range records {
		d.values[string(record.Value)] = true
		d.next = record.Offset + 1
		d.transactional = d.transactional || record.Attrs.IsTransactional()
	}
}

// abandonedWith reports whether the site on was abandoned in a failover, and w was sent before that site stopped accepting writes.
func (t *boundsChecker) abandonedWith(on *site, w write) bool {
	return slices.ContainsFunc(t.abandoned, func(g *abandonedCluster) bool {
		return g.at == on && (g.until.IsZero() || w.sent.Before(g.until))
	})
}

// checkBounds checks the bounds in a verdict that an instance has just returned. A wrong bound fails the history.
func (r *run) checkBounds(ctx context.Context, from *instance, v operator.Verdict) {
	r.bounds.withLock(ctx, func() {
		acknowledged := r.observed.acknowledgedAfter(r.bounds.acksLoaded)
		r.bounds.acksLoaded += len(acknowledged)
		r.bounds.unconfirmed = append(r.bounds.unconfirmed, acknowledged...)
		err := r.checkLossBound(v, v.Bounds, "")
		for _, m := range v.Mirrors {
			if err == nil && len(v.Mirrors) > 1 {
				err = r.checkLossBound(v, m.Bounds, m.Name)
			}
		}
		if err == nil {
			err = r.checkGroupsBound(v)
		}
		if err != nil {
			r.Logf("%s says: %s", from.name, v.Text)
			r.observed.fail(err)
		}
	})
}

// checkLossBound checks the bound on the lost records of one wave, or of all topics if wave is empty.
func (r *run) checkLossBound(v operator.Verdict, f operator.Bounds, wave string) error {
	if f.LossSeconds < 0 {
		return nil
	}
	r.Count(plot.Events, "a bound on the loss is held against the disks", 1)
	t, bound := &r.bounds, v.Ago(f.LossSeconds)
	var still []write
	for _, w := range t.unconfirmed {
		if !w.outcomeAt.Before(bound) {
			still = append(still, w) // The record was acknowledged after the bound, so the bound doesn't cover it yet.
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
		case onOld == onNew: // if neither cluster has the record, the final audit checks it
		case t.abandonedWith(on, w), strings.HasPrefix(w.value, probePrefix): // the record was not written to the cluster in use
		case r.other(on) == t.emptied: // the bound covers only records that the source has
			still = append(still, w)
		case r.observed.behindTransaction(w, bound):
			r.Count(plot.Excuses, "a bound counts on a record that waits behind an open transaction", 1)
			still = append(still, w)
		case r.mayBeBuffered(on, w):
			r.Count(plot.Excuses, "a bound counts on a record that is on its way from the window to the copy", 1)
			still = append(still, w)
		default:
			return plot.Faultf("a bound on the loss is too low",
				"only the %s cluster has %v, but the bound is %s", on.name, &w, formatTime(bound))
		}
	}
	t.unconfirmed = still
	return nil
}

// bufferDrainTime is how long the mirror may take to write the records that it has buffered behind an open transaction, unless a fault
// delays the mirror.
const bufferDrainTime = 3 * time.Second

// mayBeBuffered reports whether w is in a partition with transactions, and a bound has covered w for less than bufferDrainTime without
// faults. The mirror may then still have the record in memory, and a failover would append it from there.
func (r *run) mayBeBuffered(source *site, w write) bool {
	t := &r.bounds
	if !t.hasTransactions(source, w) {
		return false
	}
	if t.firstMissed == nil {
		t.firstMissed = map[string]time.Time{}
	}
	if t.firstMissed[w.value].IsZero() {
		t.firstMissed[w.value] = time.Now()
	}
	return r.disturbances.undisturbedSince(t.firstMissed[w.value]) < bufferDrainTime
}

// checkGroupsBound checks the bound on the application's committed offsets. It skips histories with waves, in which a group can be on a
// different cluster from its topic.
func (r *run) checkGroupsBound(v operator.Verdict) error {
	t := &r.bounds
	unsalvaged := slices.ContainsFunc(t.abandoned, func(g *abandonedCluster) bool { return g.until.IsZero() })
	if r.Has("waves") || unsalvaged || t.emptied != nil {
		return nil
	}
	onOld, onNew := r.old.committedOffsets(), r.new.committedOffsets()
	further := commitSnapshot{at: time.Now()}
	for p := range partitions {
		further.offsets[p] = max(onOld[p], onNew[p])
	}
	t.commits = append(t.commits, further)
	bound := v.Ago(v.GroupsBackSeconds)
	n := slices.IndexFunc(t.commits, func(c commitSnapshot) bool { return !c.at.Before(bound) })
	if v.GroupsBackSeconds < 0 || n < 1 {
		return nil
	}
	r.Count(plot.Events, "a bound on the groups is held against the disks", 1)
	then := t.commits[n-1]
	for p, offset := range then.offsets {
		switch least := min(onOld[p], onNew[p]); {
		case least >= offset:
		case offset <= t.commits[0].offsets[p]: // the offset may date from before a failover, and exist only on the abandoned cluster
		case r.disturbances.anySince(then.at.Add(-time.Second), causedBy("elect", "crash")):
			// After an election, the batches under the new leader epoch must be written again, which a failover would also do. Until then,
			// the copied offset stays at the end of the copy (H31).
			r.Count(plot.Excuses, "a bound counts on an offset that waits for records which an election has hidden", 1)
		default:
			return plot.Faultf("a bound on the groups is too low",
				"the application had committed %d for partition %d at %s, one cluster has %d, and the bound is %s",
				offset, p, formatTime(then.at), least, formatTime(bound))
		}
	}
	return nil
}

// committedOffsets returns the application's committed offsets on the site's cluster.
func (s *site) committedOffsets() (offsets [partitions]int64) {
	g := s.cluster.GroupInfo(applicationGroup)
	for p := range int32(partitions) {
		if g != nil {
			offsets[p] = g.Commits[eventsTopic][p].Offset
		}
	}
	return offsets
}

// create creates a topic directly at the brokers of the cluster in use, deletes it, and then repeats both. Each time, it writes one record,
// which the verdict's bounds must account for although no mirror has copied it yet. After a failover, this topic is also the only one that
// needs no failback.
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
		err := r.createAndPoll(ctx, at, topic, fmt.Sprint(topic, ".", n), millis(s.Number(0)))
		if err == nil {
			err = at.cluster.DeleteTopic(topic)
		}
		if err != nil {
			return err
		}
	}
	return r.deleteOnBoth(ctx, topic)
}

// createAndPoll creates a topic with one record, and then requests verdicts from all instances for the duration d.
func (r *run) createAndPoll(ctx context.Context, at *site, topic, value string, d time.Duration) error {
	err := at.cluster.CreateTopic(topic, 1, nil)
	if err != nil {
		return err
	}
	cl := r.workload.client("administrator", kgo.SeedBrokers(at.cluster.Addrs()...))
	defer cl.Close()
	w := write{value: value, location: location{topic: topic}, outcome: acknowledged, sent: time.Now()}
	err = cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr()
	if err != nil {
		return err
	}
	w.outcomeAt = time.Now()
	r.bounds.withLock(ctx, func() { r.bounds.unconfirmed = append(r.bounds.unconfirmed, w) })
	defer r.bounds.withLock(ctx, func() {
		r.bounds.unconfirmed = slices.DeleteFunc(r.bounds.unconfirmed, func(w write) bool { return w.topic == topic })
	})
	for pause := 20 * time.Millisecond; time.Since(w.outcomeAt) < d && backoff.Sleep(ctx, pause); pause = min(2*pause, time.Second) {
		for _, i := range slices.Concat(r.new.instances, r.old.instances) {
			_, _ = r.verdictAt(ctx, i) // an instance that is starting shows no bound
		}
	}
	return nil
}
