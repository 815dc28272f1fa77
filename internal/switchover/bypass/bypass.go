// Package bypass looks for producers that write to a cluster past the fronts. It compares the growth of each topic with the records
// that the instances have passed on.
//
// The order of the readings makes the counts an upper bound for what has come through the fronts:
//
//  1. The instances count, and wait until the brokers have handled all that they have counted.
//  2. The log ends are read. Together with those counts, they are the baseline.
//  3. Later, the log ends are read again.
//  4. The instances count again.
//
// Retries and refused writes only raise the bound. Markers and Lockstep's own records may exceed it, so a topic that has grown by
// more is read before anybody is blamed (records.go). counter.go gathers the counts, and gate.go makes the gate.
package bypass

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	// leastWindow is the shortest time over which growth is judged.
	leastWindow = time.Second
	// atWorkWindow is how long a writer that was found gets to show that it is still at work.
	atWorkWindow = 2 * time.Second
	// baselineLife is when a baseline is replaced, so that the retries of long ago hide nothing.
	baselineLife = 30 * time.Second
	// writerLife is how long a writer that has paused remains a warning.
	writerLife = 5 * time.Minute
)

// Cluster is the one that clients are about to leave.
type Cluster struct {
	Client *kgo.Client
	// Wanted selects the partitions that nothing but the fronts' clients should write to.
	Wanted func(partkey.Key) bool
	// IDs returns further ids by which clients may name a topic.
	IDs func(topic string) []ledger.ID
	// Count asks all instances what they have passed on to this cluster.
	Count func(context.Context) Counts
	// FrontLeft returns when an instance has last ended, and taken its counts along.
	FrontLeft func() time.Time
}

// Watch keeps the baseline from one check to the next. The zero value is ready, and is safe for concurrent use.
type Watch struct {
	looking  turn.Turn
	baseline *baseline
	found    map[string]time.Time // when a writer past the fronts was last found, by topic
	last     switchover.Gate
	lastAt   time.Time
}

// baseline is what growth is measured from.
type baseline struct {
	reading
	counts  Counts
	counted time.Time // when the counting began
}

// reading has the log ends of the wanted partitions.
type reading struct {
	topics *ask.Picture
	ends   map[partkey.Key]int64
	unread []string // the topics with a partition that has not told its end
}

// stretch is the part of a log that is new since the baseline.
type stretch struct {
	partkey.Key
	from, to int64
}

// comparison is the result for the time since one baseline.
type comparison struct {
	window  time.Duration
	writers []string            // the topics that have got records past the fronts
	doubts  map[string][]string // the topics about which that can't be told, by the reason
}

func (c *comparison) doubt(reason string, topics ...string) {
	if len(topics) > 0 {
		c.doubts[reason] = append(c.doubts[reason], topics...)
	}
}

// Gate looks for writers past the fronts. If the last look has found nothing, and is younger than reuse, its result stands.
func (w *Watch) Gate(ctx context.Context, c Cluster, reuse time.Duration) switchover.Gate {
	err := w.looking.Take(ctx)
	if err != nil {
		return unknownGate(err)
	}
	defer w.looking.End()
	if w.last.Level == switchover.OK && time.Since(w.lastAt) < reuse {
		return w.last
	}
	w.last = w.look(ctx, c)
	w.lastAt = time.Now()
	return w.last
}

func (w *Watch) look(ctx context.Context, c Cluster) switchover.Gate {
	result, err := w.compare(ctx, c, leastWindow)
	if err != nil {
		return unknownGate(err)
	}
	var atWork []string
	if len(result.writers) > 0 {
		again, _ := w.compare(ctx, c, atWorkWindow) // without it, the first result is still a warning
		atWork = again.writers
	}
	maps.DeleteFunc(w.found, func(_ string, at time.Time) bool { return time.Since(at) > writerLife })
	return gateOf(result, atWork, w.found)
}

var errRestarts = errors.New("instances have started or ended meanwhile")

// compare judges the growth since the baseline, which it first lets reach some age.
func (w *Watch) compare(ctx context.Context, c Cluster, window time.Duration) (comparison, error) {
	result, err := w.compareOnce(ctx, c, window)
	if errors.Is(err, errRestarts) { // that has left a new baseline
		return w.compareOnce(ctx, c, window)
	}
	return result, err
}

func (w *Watch) compareOnce(ctx context.Context, c Cluster, window time.Duration) (comparison, error) {
	if w.baseline == nil {
		counted := time.Now()
		w.baseline = takeBaseline(ctx, c, c.Count(ctx), counted)
	}
	was := w.baseline
	if was != nil {
		backoff.Sleep(ctx, window-time.Since(was.topics.Asked))
	}
	now, err := read(ctx, c)
	if err != nil {
		return comparison{}, err
	}
	if was == nil {
		return comparison{}, errors.New("the cluster has not answered every time")
	}
	result := comparison{window: now.topics.Asked.Sub(was.topics.Asked), doubts: map[string][]string{}}
	result.doubt(noEnd, now.unread...)
	grown, comparable := now.since(was.reading)
	if len(grown) == 0 && comparable {
		return result, nil
	}
	counted := time.Now()
	counts := c.Count(ctx)
	if !counts.continues(was.counts) || c.FrontLeft().After(was.counted) {
		w.baseline = takeBaseline(ctx, c, counts, counted)
		return comparison{}, errRestarts
	}
	result.judge(ctx, c, was.counts, counts, now.topics, grown)
	w.remember(result.writers)
	if len(result.writers)+len(result.doubts) > 0 || !comparable || result.window > baselineLife {
		w.baseline = takeBaseline(ctx, c, counts, counted)
	}
	return result, nil
}

func (w *Watch) remember(topics []string) {
	if w.found == nil {
		w.found = map[string]time.Time{}
	}
	for _, topic := range topics {
		w.found[topic] = time.Now()
	}
}

// takeBaseline completes counts that have just been taken. It returns nil if the cluster does not answer.
func takeBaseline(ctx context.Context, c Cluster, counts Counts, counted time.Time) *baseline {
	r, err := read(ctx, c)
	if err != nil || ctx.Err() != nil {
		return nil
	}
	return &baseline{reading: r, counts: counts, counted: counted}
}

func read(ctx context.Context, c Cluster) (reading, error) {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	all, err := ask.All(ctx, c.Client)
	if err != nil {
		return reading{}, err
	}
	keys := slices.DeleteFunc(all.Keys(all.Topics.Names()...), func(k partkey.Key) bool { return !c.Wanted(k) })
	ends := all.Fenced().Offsets(ctx, logread.LogEnd, keys)
	r := reading{topics: all, ends: maps.Collect(ends.Known())}
	for _, k := range ends.Failed() {
		r.unread = append(r.unread, k.Topic)
	}
	return r, nil
}

// since returns the new stretches by topic, and whether every log could be compared. A log that has had an election can't, because it
// may have lost records and got them again.
func (r reading) since(was reading) (grown map[string][]stretch, all bool) {
	grown = map[string][]stretch{}
	all = true
	for k, end := range r.ends {
		before, known := was.ends[k]
		now := r.topics.Topics[k.Topic]
		then := was.topics.Topics[k.Topic]
		switch {
		case !known || now.ID != then.ID || now.Partitions[k.Partition].LeaderEpoch != then.Partitions[k.Partition].LeaderEpoch:
			all = false
		case end > before:
			grown[k.Topic] = append(grown[k.Topic], stretch{k, before, end})
		}
	}
	return grown, all
}

// judge looks at each topic that has grown by more than the instances have counted between before and after.
func (c *comparison) judge(ctx context.Context, cluster Cluster, before, after Counts, topics *ask.Picture, grown map[string][]stretch) {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	logs := newReader(cluster.Client, topics)
	for _, topic := range slices.Sorted(maps.Keys(grown)) {
		names := namesOf(topic, append(cluster.IDs(topic), ledger.ID(topics.Topics[topic].ID)))
		was := before.of(names)
		now := after.of(names)
		passed := now.Offsets - was.Offsets
		switch {
		case length(grown[topic]) <= passed:
		case len(after.silent()) > 0:
			c.doubt(untold(after.silent()), topic)
		case now.Uncounted > was.Uncounted:
			c.doubt(oldFormat, topic)
		case before.unsettled(names):
			c.doubt(slowBrokers, topic)
		default:
			more, err := logs.haveMoreThan(ctx, grown[topic], passed)
			if err != nil {
				c.doubt(unreadRecords, topic)
			} else if more {
				c.writers = append(c.writers, topic)
			}
		}
	}
}

func length(stretches []stretch) (offsets int64) {
	for _, s := range stretches {
		offsets += s.to - s.from
	}
	return offsets
}

// namesOf returns all that stands for a topic in the counts.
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
