package cutover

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
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

func keyOf(p *ledger.Partition) partkey.Key { return partkey.Of(p.Topic, p.Partition) }

// end describes the end of a partition's log.
type end struct {
	// log is the leader's log end. Records with acks=1 are acknowledged before the high watermark reaches them.
	log, high, stable int64
	epoch             int32 // of the leader
}

// ends is one reading of a cluster.
type ends struct {
	at     time.Time
	of     map[partkey.Key]*end
	topics *ask.Picture // all of the cluster's
}

// unsettled reports whether a log had records that were not replicated, or not stable, or has grown during the reading.
func (e ends) unsettled() bool {
	for _, x := range e.of {
		if x.stable != x.log {
			return true
		}
	}
	return false
}

// electionPause is the time between two questions that clients are waiting for.
const electionPause = 20 * time.Millisecond

// reading says what to read of a cluster.
type reading struct {
	cl      *kgo.Client
	wanted  func(topic string, internal bool) bool
	without without
	// stable asks for high watermarks and last stable offsets too. Otherwise they are 0.
	stable bool
}

// readEnds reads the log ends of the wanted topics.
func readEnds(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (ends, error) {
	return reading{cl: cl, wanted: wanted}.read(ctx)
}

// read waits for leaders that are being elected (W13).
func (r reading) read(ctx context.Context) (ends, error) {
	return r.readAfter(ctx, func() {})
}

// readAfter is read, but asks for the log ends only when wait has returned.
func (r reading) readAfter(ctx context.Context, wait func()) (e ends, err error) {
	err = ask.Persist(ctx, func() (err error) {
		e, err = r.try(ctx, wait)
		return err
	})
	return e, err
}

// try asks for the last stable offsets before the log ends. Where both are the same, so is the high watermark between them.
func (r reading) try(ctx context.Context, wait func()) (ends, error) {
	p, topics, err := wantedTopics(ctx, r.cl, r.wanted)
	out := ends{at: p.Asked, of: map[partkey.Key]*end{}, topics: p}
	if err != nil {
		return out, err
	}
	keys := slices.DeleteFunc(p.Keys(topics...), r.without.has)
	var stable ask.Listed
	if r.stable {
		stable = p.Fenced().Offsets(ctx, logread.Stable, keys)
	}
	wait()
	log := p.Fenced().Offsets(ctx, logread.LogEnd, keys)
	if err := cmp.Or(log.Err(), stable.Err()); err != nil {
		return out, err
	}
	var apart []partkey.Key
	for _, k := range keys {
		t, n := k.Topic, k.Partition
		x := &end{log: log.Of(t, n).Offset, epoch: p.Topics[t].Partitions[n].LeaderEpoch}
		if out.of[k] = x; r.stable {
			if x.stable, x.high = stable.Of(t, n).Offset, x.log; x.stable != x.log {
				apart = append(apart, k)
			}
		}
	}
	high := p.Fenced().Offsets(ctx, logread.HighWatermark, apart)
	for k, offset := range high.Known() {
		out.of[k].high = offset
	}
	return out, high.Err()
}

// finalEnds reads a cluster behind the fence, once for all steps that need its ends.
type finalEnds struct {
	reading
	once turn.Once[ends]
}

func (s *Service) finalEnds(m *Mirror, cl *kgo.Client, w without) *finalEnds {
	return &finalEnds{reading: reading{cl, s.concerns(m), w, true}}
}

// get returns log ends that were read after the markers of all ended transactions. The caller may delete partitions from them.
func (f *finalEnds) get(ctx context.Context) (ends, error) {
	e, err := f.once.Get(ctx, func() (ends, error) {
		var marking sync.WaitGroup
		var unmarked error
		marking.Go(func() { unmarked = awaitMarkers(ctx, f.cl) })
		e, err := f.readAfter(ctx, marking.Wait)
		if marking.Wait(); err != nil {
			err = unreadEnds(err)
		}
		return e, cmp.Or(unmarked, err)
	})
	if errors.Is(err, context.DeadlineExceeded) && e.topics == nil { // another step was still reading
		err = unreadEnds(err)
	}
	e.of = maps.Clone(e.of)
	return e, err
}

func unreadEnds(err error) error {
	return fmt.Errorf("the ends of the cluster that clients leave can't be read: %w", err)
}

// wantedTopics lists a cluster's topics, and names the wanted ones.
func wantedTopics(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (*ask.Picture, []string, error) {
	p, err := ask.All(ctx, cl)
	if err != nil {
		return p, nil, fmt.Errorf("list topics: %w", err)
	}
	return p, slices.DeleteFunc(p.Topics.Names(), func(name string) bool { return !wanted(name, p.Topics[name].IsInternal) }), nil
}

// awaitMarkers waits for the transactions whose end a coordinator has answered but not yet written into the logs. It
// sees none on a cluster before Kafka 3.0 or without the right to describe them. Their markers then move the ends,
// which the switch compares once more before it decides.
func awaitMarkers(ctx context.Context, cl *kgo.Client) error {
	// Only those of the first list count, because the transactions of other clients never stop coming.
	var awaited kadm.ListedTransactions
	for first := true; ; first = false {
		ending, _ := kadm.NewClient(cl).ListTransactions(ctx, nil, []string{"PrepareCommit", "PrepareAbort"})
		maps.DeleteFunc(ending, func(id string, _ kadm.ListedTransaction) bool {
			_, was := awaited[id]
			return !first && !was || strings.HasPrefix(id, ledger.TransactionalIDPrefix)
		})
		if awaited = ending; len(awaited) == 0 {
			return nil
		}
		if !backoff.Sleep(ctx, electionPause) {
			return fmt.Errorf("the transaction of %q has ended, but its markers are not written", awaited.Sorted()[0].TxnID)
		}
	}
}

// writers names the topics that have grown since before. grown holds the number of new offsets by partition.
func writers(ctx context.Context, cl *kgo.Client, grown map[partkey.Key]int64, before, after time.Time) []Writer {
	var set kadm.TopicsSet
	offsets := map[string]int64{}
	for k, n := range grown {
		set.Add(k.Topic, k.Partition)
		offsets[k.Topic] += n
	}
	ctx, cancel := context.WithTimeout(ctx, retryPause)
	defer cancel()
	// Without an answer, as from Kafka before 2.8, the writers stay without ids.
	found, _ := kadm.NewClient(cl).DescribeProducers(ctx, set)
	ids := map[string]ledger.Writing{}
	found.EachProducer(func(p kadm.DescribedProducer) {
		if w := ids[p.Topic]; p.LastTimestamp >= before.UnixMilli() {
			w.Add(ledger.Writing{Producers: []int64{p.ProducerID}})
			ids[p.Topic] = w
		}
	})
	var out []Writer
	for _, topic := range slices.Sorted(maps.Keys(offsets)) {
		n := offsets[topic]
		out = append(out, Writer{Topic: topic, Offsets: n, Rate: float64(n) / max(after.Sub(before), time.Millisecond).Seconds(), Producers: ids[topic].Producers})
	}
	return out
}
