//go:build kafka

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

func admin(t *testing.T, c *testkafka.Cluster) *kadm.Client {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Seeds()...), kgo.MetadataMinAge(50*time.Millisecond))
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return kadm.NewClient(cl)
}

// until waits for a condition of another process.
var until = await.Poll{Every: 100 * time.Millisecond}.Until

func groupClient(t *testing.T, bootstrap string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.MetadataMinAge(50*time.Millisecond))...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

// atCoordinator repeats a request while a new cluster creates its offsets topic, which may outlast franz-go's own retries.
func atCoordinator[T any](ctx context.Context, t *testing.T, request func() (T, error)) (answer T) {
	t.Helper()
	require.NoError(t, await.Poll{Every: 100 * time.Millisecond, Limit: 30 * time.Second}.For(ctx, func(context.Context) (err error) {
		answer, err = request()
		if err != nil && !errors.Is(err, kerr.CoordinatorNotAvailable) {
			return await.Permanent(err)
		}
		return err
	}))
	return answer
}

func commitOffset(ctx context.Context, t *testing.T, bootstrap, group, topic string, offset int64, epoch int32) {
	t.Helper()
	var os kadm.Offsets
	os.AddOffset(topic, 0, offset, epoch)
	adm := kadm.NewClient(groupClient(t, bootstrap))
	resp := atCoordinator(ctx, t, func() (kadm.OffsetResponses, error) { return adm.CommitOffsets(ctx, group, os) })
	require.NoError(t, resp.Error())
}

func recordsAt(ctx context.Context, t *testing.T, at, topic string) []oracle.Rec {
	t.Helper()
	recs, err := oracle.Dump(ctx, at, topic, 0, oracle.ReadCommitted)
	require.NoError(t, err, topic)
	return recs
}

func clientAt(t *testing.T, at string) *kgo.Client {
	cl, err := kgo.NewClient(kgo.SeedBrokers(at), kgo.MetadataMinAge(100*time.Millisecond))
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

func adminAt(t *testing.T, at string) *kadm.Client { return kadm.NewClient(clientAt(t, at)) }

// kept returns the configs of a topic whose retention leaves the old timestamps of put alone.
func kept() map[string]string { return map[string]string{"retention.ms": "-1"} }

// put writes a record at an address and checks the offset it gets.
func put(ctx context.Context, t *testing.T, bootstrap, topic string, want int64, value string) {
	t.Helper()
	var base int64
	require.NoError(t, await.Poll{Every: 200 * time.Millisecond, Limit: time.Minute}.For(ctx, func(ctx context.Context) (err error) {
		base, err = content.Produce(ctx, bootstrap, topic, 0, content.Batch(1_700_000_000_000+want, "k", value))
		return err
	}), "write %s at %s", value, bootstrap)
	require.Equal(t, want, base, "offset of %s", value)
}

// log is a partition's records as "offset(epoch) value".
func log(ctx context.Context, t *testing.T, bootstrap, topic string) string {
	t.Helper()
	recs, err := oracle.Dump(ctx, bootstrap, topic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	out := make([]string, len(recs))
	for i, r := range recs {
		out[i] = fmt.Sprintf("%d(%d) %s", r.Offset, r.LeaderEpoch, r.Value)
	}
	return strings.Join(out, ", ")
}

// end is the high watermark at an address.
func end(ctx context.Context, t *testing.T, bootstrap, topic string) int64 {
	t.Helper()
	o, err := oracle.ListOffset(ctx, bootstrap, topic, 0, oracle.ReadUncommitted, oracle.Latest)
	require.NoError(t, err)
	return o.Offset
}

// awaitMarkers waits until read_committed consumers can read all that partition 0 has. A coordinator responds to a commit before it writes
// the transaction's markers, so a command that has committed may end before its records can be read.
func awaitMarkers(ctx context.Context, t *testing.T, bootstrap, topic string) {
	t.Helper()
	written := end(ctx, t, bootstrap, topic)
	until(ctx, t, "the markers in "+topic, func() bool {
		stable, err := oracle.ListOffset(ctx, bootstrap, topic, 0, oracle.ReadCommitted, oracle.Latest)
		require.NoError(t, err)
		return stable.Offset >= written
	})
}

// sameEverywhere compares every partition through every instance with the source.
func sameEverywhere(ctx context.Context, t *testing.T, f e2e.Fleet, topic string, partitions int32) (shown int) {
	t.Helper()
	for _, l := range f {
		l.WaitCaughtUp(ctx, topic, partitions)
		shown = 0
		for p := range partitions {
			shown += len(l.CompareRaw(ctx, topic, p))
		}
	}
	require.Positive(t, shown)
	return shown
}
