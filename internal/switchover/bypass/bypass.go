// Package bypass looks for producers that bypass the fronts and write directly to a cluster's brokers. Each instance counts the records
// that it passes on to the brokers. If a topic grows by more records than were counted, some producer has bypassed the fronts.
//
// A measurement has four steps:
//
//  1. The instances report their counts, and wait until the brokers have handled all counted records.
//  2. The log ends are read. These log ends and the counts are the baseline.
//  3. Later, the log ends are read again.
//  4. The instances report their counts again.
//
// If a record from a front is appended between steps 2 and 3, it was counted between steps 1 and 4. So the increase of the counts is an
// upper bound for the growth that the fronts have caused. Retries and refused writes only raise the bound.
//
// Transaction markers and Lockstep's own records can make a topic exceed the bound. So the new batches of such a topic are read before a
// producer is reported (records.go). counter.go gathers the counts, and gate.go builds the gate.
package bypass

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const (
	// minInterval is the shortest time over which the growth of a topic is measured.
	minInterval = time.Second
	// recheckInterval is the length of a second measurement, which shows whether a producer that bypassed the fronts is still writing.
	recheckInterval = 2 * time.Second
	// baselineLife limits how long one measurement of the topics' growth runs before a new one begins. The fronts count a retried write
	// more than once. Over a long time, this surplus could hide writes that bypass the fronts.
	baselineLife = 30 * time.Second
	// writerLife is how long the gate still warns of a producer that bypassed the fronts and has paused since.
	writerLife = 5 * time.Minute
)

// Cluster is the input of the search for producers that bypass the fronts. It gives access to the cluster that the clients are about to
// leave. It also provides the number of produced records that each instance has passed on to that cluster.
type Cluster struct {
	Client *kgo.Client
	// Wanted selects the partitions that only the fronts' clients should write to.
	Wanted func(partkey.Key) bool
	// IDs returns the topic ids, other than the broker's own, that clients may use for a topic.
	IDs func(topic string) []ledger.ID
	// Count queries all instances for the number of records that they have passed on to this cluster.
	Count func(context.Context) Counts
	// LastFrontExit returns when an instance last shut down. The counts of that instance are lost.
	LastFrontExit func() time.Time
}

// Detector finds producers that bypass the fronts and write directly to the brokers. It keeps log ends and record counts from one check to
// the next, to measure the growth of topics. The zero value is ready for use, and is safe for concurrent use.
type Detector struct {
	checking ctxsync.Lock
	baseline *baseline
	found    map[string]time.Time // for each topic, when a producer that bypasses the fronts was last found
	last     switchover.Gate
	lastAt   time.Time
}

// baseline is a snapshot of the log ends and of the fronts' record counts. Later checks measure each topic's growth from this snapshot.
type baseline struct {
	logEnds
	counts  Counts
	counted time.Time // when the counting began
}

// logEnds is a snapshot of the log end offsets of the checked partitions, with the metadata that was used to read them.
type logEnds struct {
	topics *ask.Snapshot
	ends   map[partkey.Key]int64
	unread []string // the topics with a partition whose log end could not be read
}

// offsetRange is the range of offsets that was appended to one partition between two readings of its log end. More records in
// these ranges than the fronts have passed on show that a producer bypasses the fronts.
type offsetRange struct {
	partkey.Key
	from, to int64
}

// comparison is the result of comparing the topics' growth with the number of records that the fronts have passed on in the same time.
type comparison struct {
	interval     time.Duration
	writers      []string            // the topics that have received records which bypassed the fronts
	inconclusive map[string][]string // the topics that could not be checked, grouped by the reason
}

func (c *comparison) addInconclusive(reason string, topics ...string) {
	if len(topics) > 0 {
		c.inconclusive[reason] = append(c.inconclusive[reason], topics...)
	}
}

// Gate looks for producers that bypass the fronts. If the previous check found nothing and is younger than reuse, Gate returns that result
// again.
func (w *Detector) Gate(ctx context.Context, c Cluster, reuse time.Duration) switchover.Gate {
	err := w.checking.Acquire(ctx)
	if err != nil {
		return unknownGate(err)
	}
	defer w.checking.Release()
	if w.last.Level == switchover.OK && time.Since(w.lastAt) < reuse {
		return w.last
	}
	w.last = w.check(ctx, c)
	w.lastAt = time.Now()
	return w.last
}

func (w *Detector) check(ctx context.Context, c Cluster) switchover.Gate {
	result, err := w.compare(ctx, c, minInterval)
	if err != nil {
		return unknownGate(err)
	}
	var active []string
	if len(result.writers) > 0 {
		again, _ := w.compare(ctx, c, recheckInterval) // if this fails, the first result still causes a warning
		active = again.writers
	}
	maps.DeleteFunc(w.found, func(_ string, at time.Time) bool { return time.Since(at) > writerLife })
	return gateOf(result, active, w.found)
}

var errRestarts = errors.New("instances have started or ended meanwhile")

// compare looks for topics that have grown by more records than the fronts have passed on. It measures from w.baseline, an earlier snapshot
// of the log ends and the fronts' record counts. It first waits until that snapshot is minAge old.
func (w *Detector) compare(ctx context.Context, c Cluster, minAge time.Duration) (comparison, error) {
	result, err := w.compareOnce(ctx, c, minAge)
	if errors.Is(err, errRestarts) {
		// An instance has started or ended, which spoils the measurement. The first try has already begun a new measurement, so try once
		// more.
		return w.compareOnce(ctx, c, minAge)
	}
	return result, err
}

func (w *Detector) compareOnce(ctx context.Context, c Cluster, minAge time.Duration) (comparison, error) {
	if w.baseline == nil {
		counted := time.Now()
		w.baseline = takeBaseline(ctx, c, c.Count(ctx), counted)
	}
	was := w.baseline
	if was != nil {
		backoff.Sleep(ctx, minAge-time.Since(was.topics.Asked))
	}
	now, err := readLogEnds(ctx, c)
	if err != nil {
		return comparison{}, err
	}
	if was == nil {
		return comparison{}, errors.New("the cluster has not answered every time")
	}
	result := comparison{interval: now.topics.Asked.Sub(was.topics.Asked), inconclusive: map[string][]string{}}
	result.addInconclusive(noEnd, now.unread...)
	grown, comparable := now.growthSince(was.logEnds)
	if len(grown) == 0 && comparable {
		return result, nil
	}
	counted := time.Now()
	counts := c.Count(ctx)
	if !counts.continues(was.counts) || c.LastFrontExit().After(was.counted) {
		w.baseline = takeBaseline(ctx, c, counts, counted)
		return comparison{}, errRestarts
	}
	result.findWriters(ctx, c, was.counts, counts, now.topics, grown)
	w.remember(result.writers)
	if len(result.writers)+len(result.inconclusive) > 0 || !comparable || result.interval > baselineLife {
		w.baseline = takeBaseline(ctx, c, counts, counted)
	}
	return result, nil
}

func (w *Detector) remember(topics []string) {
	if w.found == nil {
		w.found = map[string]time.Time{}
	}
	for _, topic := range topics {
		w.found[topic] = time.Now()
	}
}

// takeBaseline reads the log ends, and combines them with counts that have just been taken. It returns nil if the cluster does not respond.
func takeBaseline(ctx context.Context, c Cluster, counts Counts, counted time.Time) *baseline {
	r, err := readLogEnds(ctx, c)
	if err != nil || ctx.Err() != nil {
		return nil
	}
	return &baseline{logEnds: r, counts: counts, counted: counted}
}

func readLogEnds(ctx context.Context, c Cluster) (logEnds, error) {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	all, err := ask.All(ctx, c.Client)
	if err != nil {
		return logEnds{}, err
	}
	keys := slices.DeleteFunc(all.Keys(all.Topics.Names()...), func(k partkey.Key) bool { return !c.Wanted(k) })
	ends := all.Fenced().Offsets(ctx, logread.LogEnd, keys)
	r := logEnds{topics: all, ends: maps.Collect(ends.Known())}
	for _, k := range ends.Failed() {
		r.unread = append(r.unread, k.Topic)
	}
	return r, nil
}

// growthSince returns, by topic, the offset ranges that were appended between an earlier snapshot and r. The second result says whether
// every partition could be compared. A partition that has had a leader election can't be compared, because it may have lost records and
// received them again.
func (r logEnds) growthSince(was logEnds) (grown map[string][]offsetRange, all bool) {
	grown = map[string][]offsetRange{}
	all = true
	for k, end := range r.ends {
		before, known := was.ends[k]
		now := r.topics.Topics[k.Topic]
		then := was.topics.Topics[k.Topic]
		switch {
		case !known || now.ID != then.ID || now.Partitions[k.Partition].LeaderEpoch != then.Partitions[k.Partition].LeaderEpoch:
			all = false
		case end > before:
			grown[k.Topic] = append(grown[k.Topic], offsetRange{k, before, end})
		}
	}
	return grown, all
}

// findWriters adds to c.writers the topics that have received more records from producers than the fronts have passed on. The arguments
// before and after are the fronts' record counts at the start and the end of the measurement. A topic's batches are read only if the topic
// has grown by more offsets than the difference of these counts.
func (c *comparison) findWriters(
	ctx context.Context,
	cluster Cluster,
	before, after Counts,
	topics *ask.Snapshot,
	grown map[string][]offsetRange,
) {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	logs := newRecordCounter(cluster.Client, topics)
	for _, topic := range slices.Sorted(maps.Keys(grown)) {
		names := namesOf(topic, append(cluster.IDs(topic), ledger.ID(topics.Topics[topic].ID)))
		was := before.sum(names)
		now := after.sum(names)
		passed := now.Offsets - was.Offsets
		switch {
		case length(grown[topic]) <= passed:
		case len(after.silent()) > 0:
			c.addInconclusive(unreportedReason(after.silent()), topic)
		case now.Uncounted > was.Uncounted:
			c.addInconclusive(oldFormat, topic)
		case before.unsettled(names):
			c.addInconclusive(slowBrokers, topic)
		default:
			more, err := logs.haveMoreThan(ctx, grown[topic], passed)
			if err != nil {
				c.addInconclusive(unreadRecords, topic)
			} else if more {
				c.writers = append(c.writers, topic)
			}
		}
	}
}

func length(ranges []offsetRange) (offsets int64) {
	for _, s := range ranges {
		offsets += s.to - s.from
	}
	return offsets
}

// namesOf returns the hashes of a topic's name and of its ids. The instances count the records that they pass on under these hashes.
func namesOf(topic string, ids []ledger.ID) []ledger.TopicHash {
	names := []ledger.TopicHash{ledger.HashTopic([]byte(topic))}
	for _, id := range ids {
		if !id.IsZero() {
			names = append(names, ledger.HashTopic(id[:]))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
