//go:build long

//test:part detach

package leaving

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Every old offset of every kind of log leads to the same next record, with and without a rewrite. After a rewrite the
// brokers show nothing else, and after its undo Lockstep shows what it did before.
func TestEveryOffset(t *testing.T) {
	ctx, s := newSite(t, "kind-.*")
	const cut, trimmed, empty, long = "kind-cut", "kind-trimmed", "kind-empty", "kind-long"
	topics := []string{cut, trimmed, empty, long}
	s.fillSegments(ctx, long)
	s.create(ctx, cut)
	s.create(ctx, trimmed)
	require.NoError(t, content.CreateTopic(ctx, s.source, empty, 1, nil))
	for _, k := range content.Kinds() {
		if !k.Restarts {
			topics = append(topics, "kind-"+k.Name)
			require.NoError(t, k.Create(ctx, kafka.Source(t), "kind-"+k.Name))
		}
	}
	s.migrateAsBefore(ctx, topics...)
	s.cutRecords(ctx, cut)
	require.NoError(t, content.DeleteRecords(ctx, s.proxy, trimmed, 0, 1004)) // inside a batch
	s.transact(ctx, slices.DeleteFunc(slices.Clone(topics), func(topic string) bool { return topic == empty }))
	shown := map[string][]oracle.Rec{}
	for _, topic := range topics {
		shown[topic] = s.dump(ctx, s.proxy, topic)
	}

	differences := map[string]string{}
	for _, r := range s.detach(ctx, 0, "--regex", "kind-.*", "--as-is") {
		require.False(t, *r.Same)
		for _, d := range r.Differences {
			differences[r.Topic] += fmt.Sprintf("%d %s at %d-%d; ", d.Records, d.Kind, d.First, d.Last)
		}
	}
	assert.Equal(t, "1 own at 10-10; 3 cut at 11-13; ", differences[cut])
	assert.Contains(t, differences["kind-compacted"], "header")
	s.sameNextRecords(ctx, shown)
	s.requireRefused(ctx, "--undo", "--topic", trimmed, "--rewrite")
	s.detach(ctx, 0, "--regex", "kind-.*", "--undo")

	s.requireRefused(ctx, "is compacted", "--topic", "kind-compacted")
	s.requireRefused(ctx, "--discard-hidden", "--topic", cut, "--rewrite")
	for _, r := range s.detach(ctx, 0, "--regex", "kind-.*", "--rewrite", "--discard-hidden") {
		require.True(t, *r.Same, r.Topic)
		assert.Empty(t, oracle.Diff(contents(shown[r.Topic]), contents(s.dump(ctx, s.broker, r.Topic))), r.Topic)
	}
	s.sameNextRecords(ctx, shown)
	for _, r := range s.dump(ctx, s.broker, long) {
		require.Eventually(t, func() bool { // the brokers remove the old segments in the background
			found, err := oracle.ListOffset(ctx, s.broker, long, 0, oracle.ReadCommitted, r.Timestamp)
			return err == nil && found.Offset == r.Offset
		}, 2*time.Minute, 50*time.Millisecond, "a look-up by time finds offset %d", r.Offset)
	}
	s.detach(ctx, 0, "--regex", "kind-.*", "--undo")
	for topic, want := range shown {
		assert.Empty(t, oracle.Diff(want, s.dump(ctx, s.proxy, topic)), topic)
	}
	require.EqualValues(t, 1016, s.write(ctx, s.proxy, trimmed, 0, 1))
	s.mirrorsAgain(ctx, cut)
	s.cleanerTakesStamps(ctx, trimmed)
}

// fillSegments creates a topic of several segments, with rising timestamps.
func (s *migration) fillSegments(ctx context.Context, topic string) {
	require.NoError(s, content.CreateTopic(ctx, s.source, topic, 1, map[string]string{"segment.bytes": "2000000"}))
	for i := range int64(14) {
		_, err := content.Produce(ctx, s.source, topic, 0,
			content.BatchOfBytes(0, time.Now().UnixMilli()-1000+i, nil, make([]byte, 300_000)))
		require.NoError(s, err)
	}
}

// cutRecords leaves three local records hidden between mirrored ones.
func (s *migration) cutRecords(ctx context.Context, topic string) {
	s.write(ctx, s.proxy, topic, 0, 3)
	s.write(ctx, s.source, topic, 1010, 1015)
	s.l.Verb(ctx, nil, "start", "--topic", topic)
	s.requireRefused(ctx, "not STOPPED", "--topic", topic)
	s.l.Verb(ctx, nil, "stop", "--topic", topic)
}

// transact appends a committed, an aborted and a committed record to each topic, which takes six offsets.
func (s *migration) transact(ctx context.Context, topics []string) {
	cl := s.client(s.proxy, kgo.TransactionalID("local"))
	for i, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
		require.NoError(s, cl.BeginTransaction())
		for _, topic := range topics {
			require.NoError(s, cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: fmt.Append(nil, "local", i), Value: []byte{}}).FirstErr())
		}
		require.NoError(s, cl.EndTransaction(ctx, end))
	}
	for _, topic := range topics {
		require.NoError(s, content.WaitDecided(ctx, s.broker, topic, 0))
	}
}

func (s *migration) sameNextRecords(ctx context.Context, shown map[string][]oracle.Rec) {
	out, code := s.l.CLI(ctx, "detach", "table", "--regex", "kind-.*")
	require.Zero(s, code)
	rows := map[string][]detach.Row{}
	for _, line := range strings.Fields(out)[1:] {
		var r detach.Row
		topic, numbers, _ := strings.Cut(line, ",")
		_, err := fmt.Sscanf(numbers, "0,%d,%d,%d,%d", &r.From, &r.To, &r.New, &r.Step)
		require.NoError(s, err)
		rows[topic] = append(rows[topic], r)
	}
	for topic, want := range shown {
		bare := s.dump(ctx, s.broker, topic)
		for i := range bare {
			bare[i].Headers = slices.DeleteFunc(bare[i].Headers, func(h oracle.Header) bool { return h.Key == protocol.DeltaHeader })
		}
		for old := int64(0); ; old++ {
			r := rows[topic][slices.IndexFunc(rows[topic], func(r detach.Row) bool { return r.From <= old && old <= r.To })]
			next, got := recordsFrom(want, old), recordsFrom(bare, r.New+r.Step*(old-r.From))
			if len(next) == 0 {
				require.Empty(s, got, "%s at its end", topic)
				break
			}
			require.Empty(s, oracle.Diff(contents(next[:1]), contents(got[:1])), "%s at %d", topic, old)
		}
	}
}

// mirrorsAgain fails a rewritten topic back. Its local records now look mirrored, and must still be hidden.
func (s *migration) mirrorsAgain(ctx context.Context, topic string) {
	out, code := s.l.CLI(ctx, "start", "--topic", topic, "--json")
	require.Equal(s, 1, code)
	require.Contains(s, out, "was rewritten")
	s.write(ctx, s.source, topic, 1015, 1030)
	s.l.Verb(ctx, nil, "start", "--topic", topic, "--discard-local")
	require.Len(s, s.l.RequireSame(ctx, s.proxy, s.source, topic, 0), 30)
}

// cleanerTakesStamps has Kafka's cleaner rebuild a batch whose producer id is a stamp. The topic holds the keys 1004 to
// 1009 in such a batch.
func (s *migration) cleanerTakesStamps(ctx context.Context, topic string) {
	s.detach(ctx, 0, "--topic", topic)
	for key, value := range map[string]string{
		"cleanup.policy":            "compact",
		"segment.ms":                "100",
		"min.cleanable.dirty.ratio": "0",
		"min.compaction.lag.ms":     "0",
	} {
		require.NoError(s, content.SetConfig(ctx, s.broker, topic, key, value))
	}
	var keys []string
	s.until(ctx, "the cleaner has run", func() bool {
		s.write(ctx, s.broker, topic, 1005, 1007)
		time.Sleep(200 * time.Millisecond)
		keys = nil
		for _, r := range s.dump(ctx, s.broker, topic)[:4] {
			keys = append(keys, string(r.Key))
		}
		return keys[1] != "1005"
	})
	require.Equal(s, []string{"1004", "1007", "1008", "1009"}, keys)
}
