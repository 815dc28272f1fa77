package ledger

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
)

func TestSyncWaitsForNoLongPoll(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := newFake(t)
		c.ensure()
		ctx := c.ctx()
		d := relay.Relay{Via: fakekafka.Dial(t)}
		v := c.view(ViewOptions{Client: append(c.opts(), kgo.Dialer(d.Dial)), FetchWait: 4 * time.Second})
		require.NoError(t, v.WaitReady(ctx))
		time.Sleep(time.Second)

		began := time.Now()
		_, read := v.SyncedSince(began)
		require.False(t, read)
		_, err := v.Sync(ctx, began)
		require.NoError(t, err)
		require.Less(t, time.Since(began), time.Second, "in virtual time")
		require.True(t, v.FreshAt().Before(began), "only a fetch renews the lease")

		n := PartitionOf("orders", 0)
		c.put(n, "orders/0", []byte(`{"v":4,"topic":`))
		current, err := v.Sync(ctx, time.Now())
		require.NoError(t, err)
		require.NotNil(t, current.Partition("orders", 0))

		d.SetDown(true)
		soon, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		_, err = v.Sync(soon, time.Now())
		require.ErrorContains(t, err, "not read to its end")
	})
}
