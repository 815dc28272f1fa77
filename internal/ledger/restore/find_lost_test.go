package restore

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// agedSite has an empty ledger, and a topic with ten records of clients, of which retention has left five.
func agedSite(t *bubble.T) (context.Context, Destination, *ledger.PartitionState) {
	fake := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "aged"))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	opts, quiet := fakekafka.Options(t, fake.ListenAddrs()), slog.New(slog.DiscardHandler)
	s := Destination{View: ledger.NewView(ledger.ViewOptions{Client: opts, Logger: quiet})}
	var err error
	s.Client, err = kgo.NewClient(opts...)
	require.NoError(t, err)
	s.Writer, err = ledger.NewWriter(ledger.WriterOptions{Client: opts, View: s.View, Logger: quiet})
	require.NoError(t, err)
	var wg sync.WaitGroup
	t.Cleanup(func() { cancel(); wg.Wait(); s.Writer.Close(); s.Client.Close() })
	require.NoError(t, ledger.EnsureTopic(ctx, kadm.NewClient(s.Client), 1))
	wg.Go(func() { _ = s.View.Run(ctx) })
	for range 10 {
		require.NoError(t, s.Client.ProduceSync(ctx, &kgo.Record{Topic: "aged"}).FirstErr())
	}
	require.NoError(t, fake.DeleteRecords("aged", 0, 5))
	return ctx, s, &ledger.PartitionState{
		Mirror: "m", Topic: "aged", TopicID: fake.TopicInfo("aged").TopicID, State: epoch.StateStopped, StateEpoch: 9,
		Log: *epoch.Opening{LMO: 700, Bump: 1000}.Log(1, 0),
	}
}

// A topic without any sign is lost only to an instance that remembers it, and --as-is releases it for good.
func TestSurveyRemembers(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ctx, s, r := agedSite(t)
		survey := func(remembered ...ledger.Entry) []string {
			safe := false
			lost, err := s.MarkLost(ctx, remembered, func() { safe = true })
			require.NoError(t, err)
			require.True(t, safe)
			return lost
		}
		require.Empty(t, survey())
		e, err := ledger.EntryOf(r)
		require.NoError(t, err)
		require.Equal(t, []string{"aged"}, survey(e))
		require.True(t, s.View.Lost("aged"))

		rebuilt, err := s.Rebuild(ctx, map[string]TopicOrigin{"aged": {}}, true)
		require.NoError(t, err)
		require.NoError(t, s.Store(ctx, rebuilt, nil))
		require.Empty(t, survey())
		require.False(t, s.View.HasTopic("aged"))
	})
}

// Clients wait for the first search for stamped batches, so its time must not be a round trip for each partition.
func TestSurveyLooksAtManyPartitionsInOneRoundTrip(t *testing.T) {
	const partitions, oneWay = 200, 50 * time.Millisecond
	bubble.Run(t, bubble.Options{Net: simnet.Options{Latency: oneWay}}, func(t *bubble.T) {
		fake := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(partitions, "wide"))
		cl := fakekafka.Client(t, fake, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		var records []*kgo.Record
		for n := range int32(2 * partitions) {
			records = append(records, &kgo.Record{Topic: "wide", Partition: n / 2})
		}
		require.NoError(t, cl.ProduceSync(t.Context(), records...).FirstErr())

		began := time.Now()
		lost, err := Lost(t.Context(), cl, nil)
		require.NoError(t, err)
		require.Empty(t, lost)
		require.Less(t, time.Since(began), 30*2*oneWay)
	})
}

func TestImportProves(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ctx, s, r := agedSite(t)
		x, err := NewExport(ctx, s.Client, func() ([]ledger.Entry, bool, error) {
			e, err := ledger.EntryOf(r)
			return []ledger.Entry{e}, false, err
		})
		require.NoError(t, err)
		require.Equal(t, map[string]int64{"aged/0": 10}, x.Ends)
		other := *x
		other.Cluster = "another"
		_, err = s.Import(ctx, &other, true)
		require.ErrorContains(t, err, `cluster "another"`)

		for end, problem := range map[int64]string{11: "lost records since the export", 3: "add --trust"} {
			x.Ends["aged/0"] = end
			outcomes, err := s.Import(ctx, x, false)
			require.NoError(t, err)
			require.Contains(t, outcomes[0].Problem, problem)
			require.False(t, s.View.HasTopic("aged"))
		}
		x.Ends["aged/0"] = 3
		for _, want := range [][]Outcome{{{Topic: "aged", State: epoch.StateStopped}}, {}} { // the second time there is nothing to do
			outcomes, err := s.Import(ctx, x, true)
			require.NoError(t, err)
			require.Equal(t, want, outcomes)
		}
		require.Equal(t, r.Log, *s.View.Partition("aged", 0).Log)
	})
}

// The ledger knows better about a topic that it has, and about itself. A mirror may have a topic's name.
func TestImportGoesByScope(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ctx, s, r := agedSite(t)
		e, err := ledger.EntryOf(r)
		require.NoError(t, err)
		require.NoError(t, s.Writer.PutEntries(ctx, e))
		for key, imported := range map[string]bool{
			"n//trim/aged/0":                    false,
			"n//trim/other/0":                   true,
			"n//txn-adoption.1.ab.first/aged/0": false,
			"n//later/aged":                     false,
			"n//later/other":                    true,
			"n//rate-limit/aged":                true,
			"n//txn-stay.source/aged":           true,
			"n//move/ledger":                    false,
			"n//survey/ledger":                  false,
		} {
			_, others, _, err := s.missingEntries(&Export{Entries: []ledger.Entry{{Key: key, Value: []byte(`{"v":1,"value":{}}`)}}})
			require.NoError(t, err)
			require.Equal(t, imported, len(others) == 1, key)
		}
	})
}
