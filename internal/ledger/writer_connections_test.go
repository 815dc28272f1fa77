package ledger

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The broker responds to no transaction until eight have reached it. On one connection, the second would never be read.
func TestTransactionsAtOneBrokerDoNotWaitForEachOther(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const concurrent = 8
		c := newFake(t)
		c.ensure()
		ctx, w := c.ctx(), c.writer(c.view(ViewOptions{}))
		records := map[int32]*PartitionState{}
		for p := int32(0); len(records) < concurrent; p++ {
			if n := PartitionOf("orders", p); c.fake.CoordinatorFor(txnID(n)) == 0 {
				require.NoError(t, w.Acquire(ctx, n))
				records[n] = newRecord(p)
			}
		}
		var arrived atomic.Int32
		all := make(chan struct{})
		c.fake.ControlKey(int16(kmsg.AddPartitionsToTxn), func(kmsg.Request) (kmsg.Response, error, bool) {
			if arrived.Add(1) == concurrent {
				close(all)
			}
			c.fake.SleepControl(func() {
				select {
				case <-all:
				case <-ctx.Done():
				}
			})
			return nil, nil, false
		})
		var wg sync.WaitGroup
		for _, r := range records {
			wg.Go(func() { assert.NoError(t, w.Put(ctx, r)) })
		}
		wg.Wait()
		require.EqualValues(t, concurrent, arrived.Load(), "none was sent again")

		w.conns.keepOnly(nil)
		for _, b := range w.conns.brokers {
			require.Empty(t, b.all, "brokers that are gone keep no lanes")
		}
		for _, r := range records {
			require.NoError(t, w.Put(ctx, r.Next()))
		}
	})
}

// A login takes as long as ten requests here. If each request that finds the lanes busy opened one, there would be 48.
func TestAcquiringAllNeedsFewLogins(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := newFake(t)
		c.ensure()
		var logins atomic.Int32
		slowly := kgo.Dialer(func(ctx context.Context, kind, addr string) (net.Conn, error) {
			logins.Add(1)
			backoff.Sleep(ctx, 100*time.Millisecond)
			return network.Of(t.Context()).DialContext(ctx, kind, addr)
		})
		c.fake.ControlKey(int16(kmsg.InitProducerID), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.fake.SleepControl(func() { time.Sleep(10 * time.Millisecond) })
			return nil, nil, false
		})
		w, err := NewWriter(WriterOptions{Client: append(c.opts(), slowly), View: c.view(ViewOptions{})})
		require.NoError(t, err)
		defer w.Close()
		ctx := c.ctx()
		w.WarmUp(ctx)
		logins.Store(0)
		var wg sync.WaitGroup
		for n := range int32(Partitions) {
			wg.Go(func() { assert.NoError(t, w.Acquire(ctx, n)) })
		}
		wg.Wait()
		require.LessOrEqual(t, logins.Load(), int32(18))
	})
}

func TestLatecomersJoinUnlessTheyRepeatAKeyOrDoNotFit(t *testing.T) {
	of := func(key string, size int) *pendingWrite {
		return &pendingWrite{entries: []entry{{key: key, value: make([]byte, size)}}}
	}
	same := of("a", 1)
	other := of("b", 1)
	large := of("c", maxTxnBytes/2)
	c := commitQueue{waiting: []*pendingWrite{same, other, large}}
	require.Equal(t, []*pendingWrite{other}, c.takeJoining([]*pendingWrite{of("a", maxTxnBytes/2)}))
	require.Equal(t, []*pendingWrite{same, large}, c.next())
}
