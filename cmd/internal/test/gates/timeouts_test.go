package gates_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestGatesWithoutAnAnswerAdviseNoRights(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		for _, f := range []*fake{r.src, r.dst} {
			for _, key := range []kmsg.Key{kmsg.DescribeTransactions, kmsg.DescribeConfigs, kmsg.DescribeUserSCRAMCredentials} {
				f.ControlKey(key.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) { f.KeepControl(); return nil, nil, true })
			}
		}
		r.ACLs = func(ctx context.Context, _ string) (*control.ACLDiff, error) {
			<-ctx.Done()
			return nil, errors.New("the source's rules are unknown")
		}
		told := map[string]string{}
		for _, g := range r.run() {
			require.NotContains(t, g.Remedy, "grant", g)
			told[g.Name] = g.Text
		}
		for _, name := range []string{"transactions", "rebalance", "users", "rights"} {
			require.Contains(t, told[name], "not known", name)
		}
	})
}

func TestGatesMeasure(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.src.produce(3)
		r.src.produce(1, kgo.TransactionalID("app"))
		got := map[string]switchover.Measurements{}
		for _, g := range r.run() {
			got[g.Name] = g.Measurements
		}
		require.Positive(t, got["source"].RoundTripMicros)
		require.Positive(t, got["destination"].RoundTripMicros)
		require.EqualValues(t, 3, got["lag"].Behind)
		require.EqualValues(t, 1, got["transactions"].TransactionalIDs)
	})
}
