package journal

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func open(t *bubble.T, c *kfake.Cluster, more ...kgo.Opt) *Journal {
	j := New(Options{
		Client:        fakekafka.Options(t, c.ListenAddrs(), more...),
		Logger:        slog.New(slog.DiscardHandler),
		Changed:       func() {},
		SnapshotEvery: 10,
	})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = j.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait() })
	awaitSafe(t, j, -1)
	return j
}

// awaitSafe takes -1 for any safe offset.
func awaitSafe(t *bubble.T, j *Journal, safe int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, j.Await(ctx, func(s *zeroloss.State) bool { return safe < 0 || s.Part(partkey.Of("a", 0)).Safe == safe }))
}

func claim() zeroloss.Entry {
	return zeroloss.Entry{Takeover: &zeroloss.Takeover{Topic: "a", Token: 1, History: "h"}}
}

func mark(safe int64) zeroloss.Entry {
	return zeroloss.Entry{Progress: []zeroloss.Progress{{Topic: "a", Token: 1, Safe: safe}}}
}

func TestALateReaderBeginsAtASnapshot(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(3))
		j := open(t, c)
		var many []zeroloss.Entry // so that the snapshot is compressed
		for n := range 2000 {
			many = append(many, zeroloss.Entry{Takeover: &zeroloss.Takeover{Topic: fmt.Sprint("topic-", n), Token: 1, History: "h"}})
		}
		require.NoError(t, j.Append(t.Context(), append(many, claim())...))
		for n := range int64(100) {
			if n == 50 {
				c.ShufflePartitionLeaders()
			}
			require.NoError(t, ask.Retry(t.Context(), func() error { return j.Append(t.Context(), mark(n+1)) }))
			time.Sleep(300 * time.Millisecond)
		}
		starts, err := ask.Offsets(t.Context(), fakekafka.Client(t, c), logread.Start, Topic)
		require.NoError(t, err)
		require.Greater(t, starts.Of(Topic, 0).Offset, int64(50))
		late := open(t, c)
		awaitSafe(t, late, 100)
		late.Read(func(s *zeroloss.State) { require.Len(t, s.Parts, len(many)+1) })
	})
}

func TestAReplacedTopicKeepsNoMark(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(1))
		j := open(t, c)
		require.NoError(t, j.Append(t.Context(), claim(), mark(5)))
		_, err := kadm.NewClient(fakekafka.Client(t, c)).DeleteTopic(t.Context(), Topic)
		require.NoError(t, err)
		awaitSafe(t, j, 0)
		require.NoError(t, j.Append(t.Context(), claim(), mark(2)))
		awaitSafe(t, j, 2)
	})
}

func TestGarbageIsSkippedAndALaterFormatIsNot(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(1))
		j, cl := open(t, c), fakekafka.Client(t, c, kgo.DefaultProduceTopic(Topic))
		for _, value := range []string{"", "text", "\x1f\x8b", `{"v":1,"entries":7}`, `{"v":1,"state":{"at":1,"parts":{"a":{"0":null}}}}`} {
			require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord(value)).FirstErr())
		}
		require.NoError(t, j.Append(t.Context(), claim(), mark(5)))
		require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord(`{"v":2}`)).FirstErr())
		time.Sleep(10 * time.Second)
		require.ErrorContains(t, j.Err(), "upgrade this instance")
	})
}

func FuzzRecord(f *testing.F) {
	seed, err := record{
		Entries: []zeroloss.Entry{
			claim(), mark(5), {
				Activation: &zeroloss.Activation{Settings: zeroloss.Settings{Topics: []string{"("}}, Behind: map[string]int32{"a": 2}},
			},
		},
	}.encode()
	require.NoError(f, err)
	f.Add(seed)
	f.Add([]byte(`{"v":1,"state":{"at":1,"fronts":{"f":{}}},"entries":[{"gone":{"front":"f"}},{"word":{}},{"close":true}]}`))
	f.Fuzz(func(_ *testing.T, value []byte) {
		r, _ := decode(value)
		s := r.State
		if s == nil {
			s = &zeroloss.State{}
		}
		s.Restore()
		s.Apply(s.At+1, r.Entries...)
		s.Report(zeroloss.LedgerFacts{}, 1, func(partkey.Key) *zeroloss.KeptPartition { return nil })
	})
}
