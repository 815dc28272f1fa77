package ledger

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

func TestLostMarkIsPinned(t *testing.T) {
	golden, err := os.ReadFile("testdata/lost/mark.json")
	require.NoError(t, err)
	e := (&LostError{TopicID: ID{7}}).Entry("orders", 3)
	require.Equal(t, strings.TrimSpace(string(golden)), string(e.Value))
	_, err = Decode([]byte(e.Key), e.Value)
	require.Equal(t, &LostError{TopicID: ID{7}}, (&Partition{Err: err}).Lost())
	require.ErrorContains(t, unmarshal(e.Value, KindPartitionState, &partitionStateJSON{}),
		"garbled", "earlier releases refuse the partition")
}

// A guarded view serves nothing until its guard agrees. When its topic is replaced it keeps what it has read, and its
// writer puts nothing into the new one.
func TestGuardedView(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		c := newCluster(t)
		c.ensure()
		ctx, agreed := c.ctx(), make(chan struct{})
		v := c.view(ViewOptions{Guard: func(ctx context.Context, vouch func()) {
			select {
			case <-agreed:
				vouch()
			case <-ctx.Done():
			}
		}})
		w := c.writer(v)
		require.NoError(t, v.WaitForAll(ctx, [Partitions]int64{}))
		require.False(t, v.Fresh())
		close(agreed)
		require.NoError(t, v.WaitReady(ctx))

		require.NoError(t, w.Acquire(ctx, PartitionOf("orders", 0)))
		require.NoError(t, w.Put(ctx, newRecord(0)))
		require.NoError(t, w.PutSwitchAck(ctx, "m", "one", SwitchAck{Front: true}))
		require.NoError(t, w.Propose(ctx, "m", Switch{Switch: epoch.Switch{Seq: 1, Side: epoch.SideDestination}}))
		require.ErrorIs(t, w.Propose(ctx, "m", Switch{Switch: epoch.Switch{Seq: 1}}), ErrOvertaken)
		c.deleteTopic()
		c.until(ctx, v.Gone)
		c.ensure()
		c.until(ctx, func() bool { return !v.Fresh() })
		_, err := w.produceOnce(ctx, 0, batch{})
		require.ErrorIs(t, err, errGone)

		entries, err := v.Entries()
		require.NoError(t, err)
		require.Len(t, entries, 2, "the record, and the proposal that has won")
		next := c.view(ViewOptions{})
		require.NoError(t, c.writer(next).PutEntries(ctx, entries...))
		require.Equal(t, v.Partition("orders", 0).Record, next.Partition("orders", 0).Record)
		require.Equal(t, epoch.SideDestination, next.Switch("m").Side)
	})
}
