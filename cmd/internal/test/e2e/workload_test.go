//go:build stories

package e2e_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const (
	workloadTopic      = "payments"
	workloadPartitions = 3
)

// spot is where a record lies.
type spot struct {
	partition int32
	offset    int64
}

// workload is two producers and a consumer group of two, with franz-go's defaults. They never pause for an operator, and
// remember all that they were told.
type workload struct {
	t      *testing.T
	ctx    context.Context
	dialer kgo.Opt
	pause  time.Duration // between two records of a producer

	rest func() // ends the producers, once they have all their responses
	stop func() // ends the consumers too, which commit and leave

	mu     sync.Mutex
	next   [2]int          // the number of each producer's next record
	acked  map[string]spot // by value
	read   map[spot][]string
	failed []error // of the producers

	committed map[int32]int64
	rewound   []spot               // what the group has read although it had committed more
	rejoined  map[*kgo.Client]bool // the consumers that have been given partitions since the last failover

	stranded map[spot]string // the log of a site that was lost, as it came back
}

func newWorkload(c *country) *workload {
	require.NoError(c, content.CreateTopic(c.ctx, c.sites[0].kafka.Bootstrap(), workloadTopic, workloadPartitions, nil))
	return workloadWith(c.ctx, c.T, kgo.Dialer(c.dial))
}

// workloadWith is for a test that has created the topic itself.
func workloadWith(ctx context.Context, t *testing.T, dialer kgo.Opt) *workload {
	return &workload{
		t: t, ctx: ctx, dialer: dialer, pause: 40 * time.Millisecond,
		acked: map[string]spot{}, read: map[spot][]string{}, committed: map[int32]int64{}, rejoined: map[*kgo.Client]bool{},
	}
}

// start runs the clients at an address.
func (w *workload) start(address string) {
	writing, rest := context.WithCancel(w.ctx)
	var producers, consumers sync.WaitGroup
	var clients []*kgo.Client
	client := func(opts ...kgo.Opt) *kgo.Client {
		cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(address), w.dialer)...)
		require.NoError(w.t, err)
		clients = append(clients, cl)
		return cl
	}
	for id := range w.next {
		producer := client()
		consumer := client(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics(workloadTopic),
			kgo.AutoCommitCallback(w.noteCommit), kgo.OnPartitionsAssigned(w.noteAssignment))
		producers.Go(func() { w.produce(writing, producer, id) })
		consumers.Go(func() { w.consume(consumer) })
	}
	w.rest = func() { rest(); producers.Wait() }
	w.stop = sync.OnceFunc(func() {
		w.rest()
		for _, cl := range clients {
			cl.Close()
		}
		consumers.Wait()
	})
	w.t.Cleanup(w.stop)
	w.goesOn()
}

// produce doesn't wait for responses, so several records are under way whenever the clients move.
func (w *workload) produce(writing context.Context, cl *kgo.Client, id int) {
	for backoff.Sleep(writing, w.pause) {
		w.mu.Lock()
		value := fmt.Append(nil, id, w.next[id])
		w.next[id]++
		w.mu.Unlock()
		cl.Produce(w.ctx, &kgo.Record{Topic: workloadTopic, Key: value, Value: value}, func(r *kgo.Record, err error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			if err != nil {
				w.failed = append(w.failed, fmt.Errorf("record %s: %w", r.Value, err))
				return
			}
			w.acked[string(r.Value)] = spot{r.Partition, r.Offset}
		})
	}
	_ = cl.Flush(w.ctx) // it fails only at the test's end
}

func (w *workload) consume(cl *kgo.Client) {
	for {
		fetches := cl.PollFetches(w.ctx)
		if fetches.IsClientClosed() || w.ctx.Err() != nil {
			return
		}
		// The library reports a new session or a truncation, and goes on by itself.
		fetches.EachError(func(_ string, partition int32, err error) { w.t.Logf("a consumer, partition %d: %v", partition, err) })
		w.mu.Lock()
		for r := range fetches.RecordsAll() {
			at := spot{r.Partition, r.Offset}
			w.read[at] = append(w.read[at], string(r.Value))
			if r.Offset < w.committed[r.Partition] {
				w.rewound = append(w.rewound, at)
			}
		}
		w.mu.Unlock()
	}
}

func (w *workload) noteAssignment(_ context.Context, cl *kgo.Client, added map[string][]int32) {
	if len(added[workloadTopic]) == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rejoined[cl] = true
}

func (w *workload) noteCommit(cl *kgo.Client, req *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse, err error) {
	if err != nil || len(resp.Topics) == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.rejoined[cl] {
		return
	}
	for _, asked := range req.Topics[0].Partitions {
		if slices.ContainsFunc(resp.Topics[0].Partitions, func(p kmsg.OffsetCommitResponseTopicPartition) bool {
			return p.Partition == asked.Partition && p.ErrorCode == 0
		}) {
			w.committed[asked.Partition] = asked.Offset
		}
	}
}

// forgetCommits is for the loss of a site, which takes the group's last commits along. Nor are a consumer's next ones stored, until it has
// rejoined.
func (w *workload) forgetCommits() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.committed)
	clear(w.rejoined)
}

// await holds the lock while it asks.
func (w *workload) await(what string, ok func() bool) {
	w.t.Helper()
	defer func(began time.Time) { w.t.Logf("%s after %.1f s", what, time.Since(began).Seconds()) }(time.Now())
	await.Poll{Every: 100 * time.Millisecond, Limit: 2 * time.Minute}.Until(w.ctx, w.t, what, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		require.Empty(w.t, w.failed)
		return ok()
	})
}

// goesOn waits until the group has read, in every partition, a record that each producer has written after the call.
func (w *workload) goesOn() {
	w.t.Helper()
	w.mu.Lock()
	from := w.next
	w.mu.Unlock()
	w.await("the clients go on", func() bool {
		for id, first := range from {
			reached := map[int32]bool{}
			for n := first; n < w.next[id]; n++ {
				value := fmt.Sprint(id, n)
				if at, ok := w.acked[value]; ok && slices.Contains(w.read[at], value) {
					reached[at.partition] = true
				}
			}
			if len(reached) < workloadPartitions {
				return false
			}
		}
		return true
	})
}

// commits waits until the group has committed in every partition once more, so that the next move has offsets to carry.
func (w *workload) commits() {
	w.t.Helper()
	w.mu.Lock()
	had := maps.Clone(w.committed)
	w.mu.Unlock()
	w.await("the group commits", func() bool {
		for p := range int32(workloadPartitions) {
			if w.committed[p] <= had[p] {
				return false
			}
		}
		return true
	})
}

// writes waits until the producers have got some more acknowledgements.
func (w *workload) writes() {
	w.t.Helper()
	w.mu.Lock()
	had := len(w.acked)
	w.mu.Unlock()
	w.await("the producers write", func() bool { return len(w.acked) >= had+20 })
}

// log returns the topic's records at an address.
func (w *workload) log(address string) map[spot]string {
	log := map[spot]string{}
	for p := range int32(workloadPartitions) {
		records, err := oracle.Dump(w.ctx, address, workloadTopic, p, oracle.ReadCommitted)
		require.NoError(w.t, err)
		for _, r := range records {
			log[spot{p, r.Offset}] = string(r.Value)
		}
	}
	return log
}

// missing returns the records that were acknowledged, but are not where their producer was told.
func (w *workload) missing(address string) (values []string) {
	w.mu.Lock()
	acked := maps.Clone(w.acked)
	w.mu.Unlock()
	log := w.log(address)
	for value, at := range acked {
		if log[at] != value {
			values = append(values, value)
		}
	}
	return values
}

// cut counts the records of the lost site that the log at an address doesn't share.
func (w *workload) cut(address string) (n int) {
	log := w.log(address)
	for at, value := range w.stranded {
		if log[at] != value {
			n++
		}
	}
	return n
}

// judge ends the clients, and compares what they were told with the log at an address. Only the records that a lost site has
// taken along, and that an import has appended again, may lie elsewhere.
func (w *workload) judge(address string, imported ...string) {
	t := w.t
	t.Helper()
	w.rest()
	log, found := w.log(address), map[string]spot{}
	w.await("the group has read each partition's last record", func() bool {
		for at, value := range log {
			if _, more := log[spot{at.partition, at.offset + 1}]; !more && !slices.Contains(w.read[at], value) {
				return false
			}
		}
		return true
	})
	w.stop()
	require.Empty(t, w.failed)
	require.Empty(t, w.rewound, "the group has gone back behind its commits")
	require.Len(t, w.acked, w.next[0]+w.next[1], "every record is acknowledged")
	require.ElementsMatch(t, imported, w.missing(address), "records that are not at their acknowledged offsets")
	for at, value := range log {
		other, twice := found[value]
		require.False(t, twice, "record %s is at %v and at %v", value, at, other)
		require.Contains(t, w.read[at], value, "the group has skipped %v", at)
		found[value] = at
	}
	require.Equal(t, slices.Sorted(maps.Keys(w.acked)), slices.Sorted(maps.Keys(found)), "the log has what was acknowledged")
	for id, count := range w.next {
		last := map[int32]int64{}
		for n := range count {
			if value := fmt.Sprint(id, n); !slices.Contains(imported, value) {
				at := found[value]
				require.GreaterOrEqual(t, at.offset, last[at.partition], "record %s has overtaken another", value)
				last[at.partition] = at.offset
			}
		}
	}
	again := 0
	for at, values := range w.read {
		for _, value := range values {
			// Only a lost site's last records may have been read where they are no more.
			require.True(t, log[at] == value || w.stranded[at] == value, "the group has read %s at %v, where the log has %q",
				value, at, log[at])
		}
		again += len(values) - 1
	}
	t.Logf("%d records were acknowledged, %d of them imported, and the group has read %d offsets again", len(w.acked), len(imported), again)
}
