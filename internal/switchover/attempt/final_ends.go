package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

func keyOf(p *ledger.Partition) partkey.Key { return partkey.Of(p.Topic, p.Partition) }

// finalEnds reads a cluster once for all steps that need its ends.
type finalEnds struct {
	ends.Reading
	without without
	once    turn.Once[ends.Cluster]

	survey   *survey            // nil if all has to be read
	stale    []partkey.Key      // the partitions whose ends may have moved since
	unlisted []ledger.TopicHash // the touched topics that it lacks
}

// goOnFrom limits the reading to the partitions whose ends may have moved, because clients wait for it. The survey v holds the ends that
// the switch read while the clients still worked. t names the topics that they have written to (touched) since. Either may be nil.
//
// v.quiet, unless it is nil, has the topics whose copies had caught up at the survey, and that have not changed since.
func (f *finalEnds) goOnFrom(v *survey, t *ledger.Touched, view *ledger.View) {
	if v == nil || t == nil {
		return
	}
	topics, unlisted := touchedTopics(t.Topics, v.ends.Topics, view) // the next reading lists the new ones
	f.survey = v
	f.unlisted = unlisted
	maps.DeleteFunc(v.quiet, func(name string, q *quietTopic) bool { return topics[name] || view.TopicVersion(name) != q.version })
	for k, end := range v.ends.Of {
		switch {
		case topics[k.Topic]:
			f.stale = append(f.stale, k) // A client has written to the topic through a front.
		case end.Stable != end.Log:
			f.stale = append(f.stale, k) // A transaction was open, or records were not replicated yet, so the ends will still move.
		case v.quiet != nil && v.quiet[k.Topic] == nil:
			f.stale = append(f.stale, k) // The topic is not quiet, so somebody may write to it directly at the brokers.
		}
	}
}

// hidden counts the touched topics that neither the survey nor a later list has.
func (f *finalEnds) hidden(later *ask.Picture, view *ledger.View) int {
	if len(f.unlisted) == 0 {
		return 0
	}
	_, still := touchedTopics(f.unlisted, later, view)
	return len(still)
}

// read reads anew whatever may have changed.
func (f *finalEnds) read(ctx context.Context) (ends.Cluster, error) {
	if f.survey == nil {
		return f.Read(ctx)
	}
	return f.Renew(ctx, f.survey.ends, f.stale)
}

// finalEnds returns the reading of one of a mirror's clusters with the last stable offsets. A source's log is stable as far as
// it is copied.
func (s *leader) finalEnds(m *switchover.Mirror, cl *kgo.Client, w without) *finalEnds {
	r := &finalEnds{without: w, Reading: ends.Reading{Client: cl, Wanted: s.Concerns(m), Without: w.has, Stable: true}}
	if cl == m.Source {
		r.Known = func(k partkey.Key, end int64) bool { return quiet(s.View.Partition(k.Topic, k.Partition), end) }
	}
	return r
}

// quiet reports whether the ledger shows that a partition, which may be nil, has nothing left to copy up to the source's log end. The
// mirror stores its progress there in a checkpoint.
func quiet(p *ledger.Partition, end int64) bool {
	if !p.Flows() || p.Position() != end {
		return false // It is not being copied, or its copy ends elsewhere.
	}

	// The partition is quiet unless a transaction of the source was open at the checkpoint, whose marker is still to come.
	return p.Checkpoint == nil || !p.Checkpoint.Open
}

// get returns log ends that were read after the markers of all ended transactions. The caller may delete partitions from them.
func (f *finalEnds) get(ctx context.Context) (ends.Cluster, error) {
	e, err := f.once.Get(ctx, func() (ends.Cluster, error) {
		var marking sync.WaitGroup
		var unmarked error
		var waited bool
		marking.Go(func() { waited, unmarked = awaitMarkers(ctx, f.Client) })
		if f.survey != nil { // hardly any transaction has begun since, and a marker that is missing keeps its log unstable
			e, err := f.read(ctx)
			marking.Wait()
			if err == nil && waited && unmarked == nil {
				e, err = f.read(ctx)
			}
			if err == nil && unmarked == nil {
				return e, nil
			}
		}
		e, err := f.ReadAfter(ctx, marking.Wait)
		marking.Wait()
		if err != nil {
			err = unreadEnds(err)
		}
		return e, cmp.Or(unmarked, err)
	})
	if errors.Is(err, context.DeadlineExceeded) && e.Topics == nil { // another step was still reading
		err = unreadEnds(err)
	}
	e.Of = maps.Clone(e.Of)
	return e, err
}

func unreadEnds(err error) error {
	return fmt.Errorf("the ends of the cluster that clients leave can't be read: %w", err)
}

// awaitMarkers waits for the transactions whose end a coordinator has answered but not yet written into the logs. It
// sees none on a cluster before Kafka 3.0 or without the right to describe them. Their markers then move the ends,
// which the switch compares once more before it decides.
func awaitMarkers(ctx context.Context, cl *kgo.Client) (waited bool, _ error) {
	// Only those of the first list count, because the transactions of other clients never stop coming.
	var awaited kadm.ListedTransactions
	for first := true; ; first = false {
		ending, _ := kadm.NewClient(cl).ListTransactions(ctx, nil, []string{"PrepareCommit", "PrepareAbort"})
		maps.DeleteFunc(ending, func(id string, _ kadm.ListedTransaction) bool {
			_, was := awaited[id]
			if !first && !was {
				return true // It is not awaited, because its commit or abort began only after the first list.
			}
			return strings.HasPrefix(id, ledger.TransactionalIDPrefix) // Lockstep's own transactions are not awaited either.
		})
		awaited = ending
		if len(awaited) == 0 {
			return !first, nil
		}
		if !backoff.Sleep(ctx, switchover.QuickPause) {
			return true, fmt.Errorf("the transaction of %s has ended, but its markers are not written",
				problem.Quoted(awaited.Sorted()[0].TxnID))
		}
	}
}

// writers names the topics that have grown since before. grown holds the number of new offsets by partition.
func writers(ctx context.Context, cl *kgo.Client, grown map[partkey.Key]int64, before, after time.Time) []switchover.Writer {
	var set kadm.TopicsSet
	offsets := map[string]int64{}
	for k, n := range grown {
		set.Add(k.Topic, k.Partition)
		offsets[k.Topic] += n
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RetryPause)
	defer cancel()
	// Without an answer, as from Kafka before 2.8, the writers stay without ids.
	found, _ := kadm.NewClient(cl).DescribeProducers(ctx, set)
	ids := map[string]ledger.WriteActivity{}
	found.EachProducer(func(p kadm.DescribedProducer) {
		w := ids[p.Topic]
		if p.LastTimestamp >= before.UnixMilli() {
			w.Add(ledger.WriteActivity{Producers: []int64{p.ProducerID}})
			ids[p.Topic] = w
		}
	})
	var out []switchover.Writer
	for _, topic := range slices.Sorted(maps.Keys(offsets)) {
		n := offsets[topic]
		out = append(out, switchover.Writer{
			Topic:     topic,
			Offsets:   n,
			Rate:      float64(n) / max(after.Sub(before), time.Millisecond).Seconds(),
			Producers: ids[topic].Producers,
		})
	}
	return out
}

// without names, sorted, the partitions that a forced switch doesn't wait for. The gates have found them broken before
// the fence, or their stop has failed. A FAILED partition is MIRRORING during each retry, so the gates may miss it.
type without []string

func (w without) has(k partkey.Key) bool {
	if len(w) == 0 {
		return false
	}
	_, found := slices.BinarySearch(w, k.String())
	return found
}

// inTopic reports whether a topic has such a partition. The way back must not take it for safe to cut.
func (w without) inTopic(topic string) bool {
	return slices.ContainsFunc(w, func(name string) bool { return name[:max(strings.LastIndexByte(name, '-'), 0)] == topic })
}

// goWithout adds a partition whose stop has failed.
func (a *arrival) goWithout(k partkey.Key) {
	a.without = slices.Sorted(slices.Values(append(slices.Clone(a.without), k.String())))
}
