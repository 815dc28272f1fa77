package drill

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// A working Lockstep passes every drill (cmd/internal/test/e2e). These tests give the drill sides that are behind or wrong.

func TestMain(m *testing.M) {
	awstest.Isolate()
	goleak.VerifyTestMain(m)
}

// side is a cluster whose topic "orders" holds n records with one value.
func side(t testing.TB, n int, value string) (*kfake.Cluster, []kgo.Opt, *kgo.Client) {
	c := fakekafka.Start(t, kfake.ClusterID(rand.Text()), kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	opts := fakekafka.Options(t, c.ListenAddrs())
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	require.NoError(t, fill(t.Context(), cl, n, value))
	return c, opts, cl
}

func fill(ctx context.Context, cl *kgo.Client, n int, value string) error {
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: "orders", Value: []byte(value), Timestamp: time.Unix(4e9, 0)}
	}
	return cl.ProduceSync(ctx, records...).FirstErr()
}

func TestMeasureCountsWhatIsNotHere(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		for _, behind := range []int{0, 15, maxCounted + 3} {
			d := &drill{Options: Options{StepTimeout: time.Minute}}
			var source *kfake.Cluster
			source, d.Source, d.source = side(t, 10+behind, "v")
			_, _, d.proxy = side(t, 10, "v")
			source.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
				source.DropControl()
				return nil, fill(t.Context(), d.proxy, behind, "v"), false // the mirror catches up after the ends were taken
			})
			_, err := d.measureLoss(t.Context(), []string{"orders"})
			require.NoError(t, err)
			require.EqualValues(t, behind, d.result.LostRecords)
		}
	})
}

func TestADifferenceFailsWithoutQuotingRecords(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		d := &drill{Options: Options{Mirror: "dc1", Topics: []string{"orders"}, Newest: 3}}
		_, d.Source, _ = side(t, 10, "a secret")
		_, d.Proxy, _ = side(t, 10, "another")
		_, err := d.compareRealTopics(t.Context())
		require.EqualError(t, err,
			"orders-0 differs from the source at offset 7 (value): `lockstep verify --mirror dc1 --topic orders` shows how")
	})
}

func TestTheReaderNoticesWhatIsWrong(t *testing.T) {
	for want, r := range map[string]kgo.Record{
		"got offset 4 instead of 5": {Offset: 4, Value: []byte("mirrored")},
		"got offset 6 instead of 5": {Offset: 6, Value: []byte("local"), LeaderEpoch: 9},
		"does not hold the record":  {Offset: 5, Value: []byte("left behind"), LeaderEpoch: 9},
		"not above the source's 2":  {Offset: 5, Value: []byte("local"), LeaderEpoch: 2},
	} {
		l := &expectedLog{acked: map[int64]string{4: "mirrored", 5: "left behind"}, next: 4, failoverEnd: 5, valueAfterFailover: "local"}
		require.NoError(t, l.checkNext(&kgo.Record{Offset: 4, Value: []byte("mirrored"), LeaderEpoch: 2}))
		require.ErrorContains(t, l.checkNext(&r), want)
		require.NoError(t, l.checkNext(&kgo.Record{Offset: 5, Value: []byte("local"), LeaderEpoch: 3}))
		require.ErrorContains(t, l.checkNext(&kgo.Record{Offset: 6}), "has not written")
	}
}

func TestGroupsThatGoBack(t *testing.T) {
	at := func(topic string, offset int64) kadm.FetchOffsetsResponse {
		return kadm.FetchOffsetsResponse{Fetched: kadm.OffsetResponses{topic: {0: {Offset: kadm.Offset{At: offset}}}}}
	}
	there := kadm.FetchOffsetsResponses{
		"ahead":  at("orders", 5),
		"behind": at("orders", 30),
		"absent": at("orders", 1),
		"other":  at("logs", 99),
	}
	here := kadm.FetchOffsetsResponses{"ahead": at("orders", 50), "behind": at("orders", 18)}
	got := describeGroups([]string{"ahead", "behind", "absent", "other"}, []string{"orders"}, there, here).Words
	require.Contains(t, got,
		`of 2 groups, "behind" would go back furthest, by 12 offsets; WARNING: offsets of 1 group, such as "absent", are missing`)
}
