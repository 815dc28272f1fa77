package restore

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

const (
	// detachCheckInterval is how often a failoverWriter checks for detached topics. It must poll, because a detach doesn't show in a
	// partition's state in the ledger.
	detachCheckInterval = 2 * time.Second
	// ioTimeout limits one read or write of ledger.FailoversTopic. shutdownTimeout limits the last write before an instance shuts down.
	ioTimeout, shutdownTimeout = 30 * time.Second, 2 * time.Second
)

// failoverWriter is the background task that watches the ledger, and writes a description of each failover to a backup topic. A lost ledger
// can be rebuilt from these descriptions.
type failoverWriter struct {
	Destination
	failovers Failovers
	pending   pendingWrites
	ids       map[string]ledger.ID // the ids of the topics that have descriptions, by name
	detached  map[string]bool      // detached topics
	loaded    bool                 // whether the descriptions that the backup topic already contains have been read
	expiredAt time.Time            // when the last search for expired descriptions began
}

// BackUpFailovers watches the ledger, and copies each failover's offset mapping to the topic ledger.FailoversTopic. The mapping says which
// offsets and leader epochs clients see, and is needed to rebuild a lost ledger. BackUpFailovers runs until ctx ends. It keeps watching the
// ledger while it writes, so that it misses no failover.
//
// s.View must be ready. rf is the replication factor with which the topic is created.
func (s Destination) BackUpFailovers(ctx context.Context, rf int, log *slog.Logger) {
	k := &failoverWriter{
		Destination: s,
		failovers:   Failovers{},
		pending:     pendingWrites{},
		ids:         map[string]ledger.ID{},
		detached:    map[string]bool{},
	}
	feed := s.View.NewChangeFeed()
	defer feed.Close()
	k.updateAll()
	tick := time.NewTicker(detachCheckInterval)
	defer tick.Stop()
	var working chan func() error // receives a function that applies the result of the running job
	var pause <-chan time.Time
	var creating sync.WaitGroup
	defer creating.Wait()
	creating.Go(func() { s.createTopicEarly(ctx, rf) })
	failing := false
	for pauses := backoff.New(200*time.Millisecond, time.Minute); ; {
		// Only one background job runs at a time, and no job runs during the pause after a failure.
		if working == nil && pause == nil {
			working = k.startJob(ctx, rf)
		}
		select {
		case <-feed.Wake():
			feed.Take(k.update)
		case <-tick.C:
			k.updateDetached()
		case <-pause:
			pause = nil
		case finish := <-working:
			working = nil
			err := finish()
			failing = err != nil && ctx.Err() == nil
			if !failing {
				pauses = backoff.New(200*time.Millisecond, time.Minute)
				break
			}
			wait := pauses.Next()
			pause = time.After(wait)
			if wait > time.Second && len(k.pending) > 0 {
				log.Warn("failovers are not described outside the ledger yet, so their topics could not be rebuilt if it were lost",
					"err", err, "retry_in", wait)
			}
		case <-ctx.Done():
			if working != nil {
				_ = (<-working)() // Whatever the job has not written stays in k.pending.
			}
			feed.Take(k.update)
			k.updateDetached()
			if !failing {
				last, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
				_ = k.pending.write(last, s.Client, rf) // If this write fails, the next instance writes the descriptions.
				cancel()
			}
			return
		}
	}
}

// createTopicEarly creates ledger.FailoversTopic, in which failovers are backed up, as soon as a switch to this cluster begins. The brokers
// then need not create the topic while producers wait.
func (s Destination) createTopicEarly(ctx context.Context, rf int) {
	coming := func(mirror string) bool {
		c := s.View.ClientLocation(mirror)
		return c.Moving && !c.OnThisCluster && !c.Lost
	}
	if s.View.UntilSwitch(ctx, func() bool { return slices.ContainsFunc(s.View.SwitchedMirrors(), coming) }) {
		ctx, cancel := context.WithTimeout(ctx, ioTimeout)
		defer cancel()
		// After an error, the first write tries again, and reports the problem.
		_ = ledger.EnsureNamed(ctx, kadm.NewClient(s.Client), ledger.FailoversTopic, rf)
	}
}

// job does a failoverWriter's requests in the background. It returns a function that applies the result in the writer's own goroutine.
type job func(context.Context) (finish func() error)

// startJob starts the job that is due, or returns nil. The caller must receive a function from the returned channel, and call it.
func (k *failoverWriter) startJob(ctx context.Context, rf int) chan func() error {
	var run job
	switch {
	case !k.loaded:
		run = k.load
	case len(k.pending) > 0:
		run = k.writeJob(rf)
	case time.Since(k.expiredAt) >= expiryInterval:
		k.expiredAt = time.Now()
		run = k.expiryJob()
	}
	if run == nil {
		return nil
	}
	done := make(chan func() error, 1)
	go func() {
		ctx, cancel := transit.WithTimeout(ctx, ioTimeout, k.Client)
		defer cancel()
		done <- run(ctx)
	}()
	return done
}

// load is the job that finds the failovers which are already backed up.
func (k *failoverWriter) load(ctx context.Context) func() error {
	stored, err := ReadFailovers(ctx, k.Client)
	return func() error {
		if err == nil {
			k.merge(stored)
		}
		return err
	}
}

// writeJob returns a job that writes what is pending now.
func (k *failoverWriter) writeJob(rf int) job {
	some := maps.Clone(k.pending)
	return func(ctx context.Context) func() error {
		err := some.write(ctx, k.Client, rf)
		return func() error {
			maps.DeleteFunc(k.pending, func(key string, s *Failover) bool {
				written, ok := some[key]
				return err == nil && ok && written == s
			})
			return err
		}
	}
}

// expiryJob returns a job that ends the descriptions whose batches are gone, or nil if no description is old enough.
func (k *failoverWriter) expiryJob() job {
	names := k.failovers.withOldFailovers()
	if len(names) == 0 {
		return nil
	}
	return func(ctx context.Context) func() error {
		starts := readLogStarts(ctx, k.Client, names)
		return func() error {
			for at, start := range starts {
				k.failovers.expire(at, start, k.pending)
			}
			return nil
		}
	}
}

// merge adds the failovers that are already backed up in ledger.FailoversTopic to k.failovers, so that they are not written again.
func (k *failoverWriter) merge(stored Failovers) {
	for _, s := range slices.Concat(slices.Collect(maps.Values(stored))...) {
		if own := k.pending[s.key()]; own == nil || own.End < 0 || s.End >= 0 {
			k.failovers.put(s)
			delete(k.pending, s.key())
		}
	}
	k.loaded = true
	k.updateAll()
}

func (k *failoverWriter) updateAll() {
	k.View.Each(func(p *ledger.Partition) { k.update(p.Topic, p.Partition, p) })
}

// update handles a change of one partition in the ledger: it queues the writes that bring the partition's backups in ledger.FailoversTopic
// up to date. p is the partition's newest data from the ledger, or nil if its state was deleted.
func (k *failoverWriter) update(topic string, partition int32, p *ledger.Partition) {
	if p != nil && p.Record == nil {
		// The partition's state in the ledger is lost or unreadable. The descriptions of its failovers are kept, because they may be the
		// only way to rebuild the state.
		return
	}
	if was, ok := k.ids[topic]; ok && (p == nil || p.Record.TopicID != was) {
		k.failovers.drop(partitionID{was, partition}, k.pending)
	}
	if p == nil {
		return
	}
	at := partitionID{p.Record.TopicID, partition}
	if k.isDetached(topic) {
		k.detached[topic] = true
		k.failovers.drop(at, k.pending)
		return
	}

	k.failovers.update(p.Record, k.pending)
	k.failovers.forgetEndedLogs(at)
	if k.failovers[at] != nil {
		k.ids[topic] = at.topic
	}
}

// isDetached reports whether a topic is detached, and Lockstep no longer translates its offsets. A rebuild of the ledger must not restore
// the former offsets of such a topic.
func (k *failoverWriter) isDetached(topic string) bool {
	d := k.View.Detachment(topic)
	return d.Step == ledger.Detached && !d.KeepsOffsets()
}

// updateDetached finds the topics that were detached since the last check, and queues the deletion of their backups in
// ledger.FailoversTopic. If a topic's detach was undone, its failovers are backed up again.
func (k *failoverWriter) updateDetached() {
	if !k.View.AnyDetached() && len(k.detached) == 0 {
		return
	}
	for topic := range k.View.Topics() {
		if now := k.isDetached(topic); now != k.detached[topic] {
			delete(k.detached, topic)
			k.View.EachOf(topic, func(p *ledger.Partition) { k.update(topic, p.Partition, p) })
		}
	}
}
