//go:build long

//test:part failover

package e2e_test

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// moveSites are two clusters with a Lockstep each. b mirrors all topics "move-…" from a.
type moveSites struct{ a, b *e2e.Side }

func newMoveSites(t *testing.T, sourceVersion string) moveSites {
	t.Helper()
	site := func(name, version string) *e2e.Side {
		return e2e.NewSide(t, &binary, e2e.TwoInstallations, name, testkafka.Start(t, testkafka.Options{
			Name:    name,
			Version: version,
			Brokers: 1,
			Props:   steady,
		}))
	}
	s := moveSites{site("a", sourceVersion), site("b", testkafka.DefaultVersion)}
	s.b.AddMirror("from-a", s.a.Bootstrap(), []string{"move-.*"}, "groups: {interval: 1s}")
	s.a.Up()
	s.b.Up()
	for range 100 { // a transactional producer that gets the same id from both clusters is fenced when it comes back
		newProducerID(t.Context(), t, s.b.Cluster.Bootstrap(), nil)
	}
	return s
}

// TestMove is about clients that follow an address from one cluster to the other.
func TestMove(t *testing.T) {
	s := newMoveSites(t, testkafka.DefaultVersion)
	for _, c := range []struct {
		name string
		test func(moveSites, context.Context, *testing.T)
	}{
		{"M24 W3 W17 producer ids and batches sent again", moveSites.producerIDs},
		{"W5 commits sent again", moveSites.commits},
		{"W1 W3 W4 W5 clients go there and back", moveSites.thereAndBack},
		{"H8 clients send again what was cut", moveSites.deadDuplicates},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, b := *s.a, *s.b
			a.Lockstep, b.Lockstep = a.For(t), b.For(t)
			c.test(moveSites{&a, &b}, withTimeout(t, 3*time.Minute), t)
		})
	}
}

func (s moveSites) create(ctx context.Context, t *testing.T, topics ...string) {
	t.Helper()
	for _, topic := range topics {
		require.NoError(t, content.CreateTopic(ctx, s.a.Cluster.Bootstrap(), topic, 1, nil))
	}
	awaitMirroring(ctx, s.b, topics)
}

func awaitMirroring(ctx context.Context, at *e2e.Side, topics []string) {
	for _, topic := range topics {
		at.WaitState(ctx, topic, 1, "MIRRORING")
	}
}

// moveVerb runs start or stop for topics.
func moveVerb(ctx context.Context, at *e2e.Side, verb string, topics ...string) {
	args := []string{verb, "--timeout", "120s"}
	for _, topic := range topics {
		args = append(args, "--topic", topic)
	}
	at.Verb(ctx, nil, args...)
}

func (ms movers) topics() (topics []string) {
	for m := range ms.producers {
		topics = append(topics, m.topic)
	}
	return topics
}

// unanswered tells whether every idempotent producer has written more than it knows of.
func (ms movers) unanswered(ctx context.Context, at string) func() bool {
	return func() bool {
		for m := range ms.producers {
			if end, err := oracle.VisibleEnd(ctx, at, m.topic, 0); m.role == "idempotent" && (err != nil || end <= int64(len(m.seen()))) {
				return false
			}
		}
		return true
	}
}

// written returns the offsets of a producer's values. From a producer with an id their numbers must count up from first.
func (m *mover) written(ctx context.Context, t *testing.T, at string, first int) map[string]int64 {
	t.Helper()
	var recs []oracle.Rec
	require.Eventually(t, func() bool { // the last commit's marker follows its response
		var err error
		recs, err = oracle.Dump(ctx, at, m.topic, 0, oracle.ReadCommitted)
		return err == nil && first+len(recs) >= len(m.seen())
	}, time.Minute, 50*time.Millisecond, "%s has lost records", m.name)
	offsets := map[string]int64{}
	for i, r := range recs {
		offsets[string(r.Value)] = r.Offset
		if m.role != "plain" {
			require.Equal(t, strconv.Itoa(first+i), strings.Fields(string(r.Value))[1], "%s at offset %d, after the aborts %q",
				m.name, r.Offset, m.aborts)
		}
	}
	return offsets
}

// Clients of three families begin at the source's brokers and move twice, each time with responses lost.
func (s moveSites) thereAndBack(ctx context.Context, t *testing.T) {
	ms := newMovers("move-live",
		"java idempotent", "java txn", "java classic-static", "java consumer", "java consumer-static",
		"librdkafka idempotent", "librdkafka plain", "librdkafka txn", "librdkafka classic-static", "librdkafka consumer",
		"franz idempotent", "franz txn", "franz classic-static")
	s.create(ctx, t, ms.topics()...)
	address := newMovingAddress(t, s.a.Cluster.Bootstrap())
	finish := ms.run(t, address.bootstrap())
	ms.progress(t, "at the source")
	move := func(from, to *e2e.Side, where string) {
		address.fail(ms.unanswered(ctx, from.Bootstrap()))
		moveVerb(ctx, to, "stop", ms.topics()...)
		address.point(to.Bootstrap())
		ms.progress(t, where)
		ms.committed(ctx, t, to.Bootstrap())
	}
	move(s.a, s.b, "after the failover")

	// Without a valid pair the topics would be left alone as foreign ones (W1).
	s.a.AddMirror("from-b", s.b.Bootstrap(), []string{"move-live-.*"}, "groups: {interval: 1s}")
	s.a.Reload()
	awaitMirroring(ctx, s.a, ms.topics())
	move(s.b, s.a, "after the failback")
	finish()

	moveVerb(ctx, s.b, "start", ms.topics()...)
	logs := map[string]map[string]int64{}
	for m := range ms.producers {
		logs[m.topic] = m.written(ctx, t, s.a.Bootstrap(), 0)
		require.Equal(t, logs[m.topic], m.seen(), m.name)
		require.LessOrEqual(t, len(m.aborts), 2, "%s aborts once for each move: %q", m.name, m.aborts)
		t.Logf("%s: %d records, aborts: %.90q", m.name, len(logs[m.topic]), m.aborts)
		s.b.RequireSame(ctx, s.b.Bootstrap(), s.a.Bootstrap(), m.topic, 0)
	}
	for _, m := range ms {
		m.await(t, "it has not read all", func() bool { return maps.Equal(m.offsets, logs[m.topic]) })
	}
	require.NotRegexp(t, `aligned.*live=true anew=true`, s.a.Log()+s.b.Log(), "nothing is copied anew")
}

// committed waits until every consumer has committed what was written up to now, which only a member of its group can.
func (ms movers) committed(ctx context.Context, t *testing.T, at string) {
	t.Helper()
	adm, ends := kadm.NewClient(moveClient(t, at)), map[string]int64{}
	for m := range ms.producers {
		ends[m.topic] = end(ctx, t, at, m.topic)
	}
	for _, m := range ms {
		m.await(t, "it does not commit", func() bool {
			if m.produces() {
				return true
			}
			all, _ := adm.FetchOffsets(ctx, m.name)
			o, _ := all.Lookup(m.topic, 0)
			return o.At >= ends[m.topic]
		})
	}
}

// Producers write to failed-over topics and lose the responses. A failback hides all that they wrote. After the next failover, the broker
// treats their retries as duplicates.
func (s moveSites) deadDuplicates(ctx context.Context, t *testing.T) {
	ms := newMovers("move-cut", "java idempotent", "librdkafka idempotent", "franz idempotent")
	s.create(ctx, t, ms.topics()...)
	moveVerb(ctx, s.b, "stop", ms.topics()...)
	address := newMovingAddress(t, s.b.Bootstrap())
	finish := ms.run(t, address.bootstrap())
	ms.progress(t, "before the cut")
	address.fail(ms.unanswered(ctx, s.b.Bootstrap()))
	for _, topic := range ms.topics() {
		s.b.Verb(ctx, nil, "start", "--topic", topic, "--discard-local", "--timeout", "120s")
	}
	moveVerb(ctx, s.b, "stop", ms.topics()...)
	cut := map[*mover]int{}
	for _, m := range ms {
		cut[m] = len(m.seen())
	}
	address.point(s.b.Bootstrap())
	ms.progress(t, "after the cut")
	finish()
	_, metrics, err := s.b.Get(ctx, "/metrics")
	require.NoError(t, err)
	for _, m := range ms {
		require.Subset(t, m.seen(), m.written(ctx, t, s.b.Bootstrap(), cut[m]), m.name)
		require.Regexp(t, `lockstep_dead_produce_answers_total\{.*`+m.topic+`.*\} [1-9]`, metrics)
	}
}

func moveClient(t *testing.T, at string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(at))...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

// Clients come from a Kafka 3, so they begin with the older protocol of transactions and meet the newer one here.
func TestW5MoveFromKafka3(t *testing.T) {
	s, ctx := newMoveSites(t, "3.9.1"), withTimeout(t, 3*time.Minute)
	ms := newMovers("move-three", "java idempotent", "java txn", "java classic", "librdkafka idempotent", "librdkafka txn",
		"librdkafka classic", "franz idempotent", "franz txn", "franz classic-static")
	s.create(ctx, t, ms.topics()...)
	address := newMovingAddress(t, s.a.Cluster.Bootstrap())
	finish := ms.run(t, address.bootstrap())
	ms.progress(t, "at the source")
	address.fail(ms.unanswered(ctx, s.a.Bootstrap()))
	moveVerb(ctx, s.b, "stop", ms.topics()...)
	address.point(s.b.Bootstrap())
	ms.progress(t, "after the failover")
	ms.committed(ctx, t, s.b.Bootstrap())
	finish()
	for m := range ms.producers {
		require.Equal(t, m.written(ctx, t, s.b.Bootstrap(), 0), m.seen(), m.name)
		require.LessOrEqual(t, len(m.aborts), 2, "%s: %q", m.name, m.aborts)
	}
}

// A topic that is made while an instance of an earlier version serves keeps the destination's id, until the operator
// asks for the source's. Java and librdkafka read on over that change; franz-go has to be restarted.
func TestW2TopicIDsChangeOnlyWhenAsked(t *testing.T) {
	s, ctx := newMoveSites(t, testkafka.DefaultVersion), withTimeout(t, 3*time.Minute)
	old := &ledger.Instance{ID: "old", Version: "0.1", Lease: time.Now().Add(time.Hour), Applied: make([]int64, ledger.Partitions)}
	for i := range old.Applied {
		old.Applied[i] = 1 << 40
	}
	register := func(value []byte) {
		r := &kgo.Record{
			Topic:     ledger.Topic,
			Partition: ledger.PartitionFor(old.Key(), ledger.Partitions),
			Key:       []byte(old.Key()),
			Value:     value,
		}
		require.NoError(t, moveClient(t, s.b.Cluster.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner())).ProduceSync(ctx, r).FirstErr())
	}
	value, err := old.Encode()
	require.NoError(t, err)
	register(value)
	writers := newMovers("move-old", "java idempotent", "librdkafka idempotent")
	readers := newMovers("move-old", "java classic", "java consumer", "librdkafka classic", "librdkafka consumer")
	s.create(ctx, t, writers.topics()...)
	register(nil)
	finish := writers.run(t, s.a.Cluster.Bootstrap())
	readers.run(t, s.b.Bootstrap())
	readers.progress(t, "under the destination's ids")
	for _, topic := range writers.topics() {
		require.Equal(t, shownTopicID(ctx, t, s.b.Cluster.Bootstrap(), topic), shownTopicID(ctx, t, s.b.Bootstrap(), topic))
	}

	s.b.ReplaceConfig("      include:", "      source_ids: all\n      include:")
	s.b.Reload()
	for _, topic := range writers.topics() {
		for shownTopicID(ctx, t, s.b.Bootstrap(), topic) != shownTopicID(ctx, t, s.a.Cluster.Bootstrap(), topic) {
			time.Sleep(100 * time.Millisecond)
		}
	}
	// A failover raises the leader epochs, so every consumer asks for metadata.
	moveVerb(ctx, s.b, "stop", writers.topics()...)
	moveVerb(ctx, s.b, "start", writers.topics()...)
	readers.progress(t, "under the source's ids")
	finish()
	append(writers, readers...).committed(ctx, t, s.b.Bootstrap())
}
