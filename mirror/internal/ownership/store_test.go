package ownership

import (
	"context"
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
)

// twoOwners are two instances' ways to one ledger.
func twoOwners(t testing.TB) (x, y *Store) {
	t.Helper()
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	opts := fakekafka.Options(t, c.ListenAddrs())
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(cl), 1))
	mk := func() *Store {
		v := ledger.NewView(ledger.ViewOptions{Client: opts})
		ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
		var wg sync.WaitGroup
		wg.Go(func() { _ = v.Run(ctx) })
		require.NoError(t, v.WaitReady(ctx))
		w, err := ledger.NewWriter(ledger.WriterOptions{Client: opts, View: v})
		require.NoError(t, err)
		t.Cleanup(func() { w.Close(); cancel(); wg.Wait() })
		return NewStore(v, w)
	}
	return mk(), mk()
}

func firstRecord(t testing.TB) *ledger.PartitionState {
	t.Helper()
	l, err := (&epoch.Log{}).Restart(0, 0, 0, 1)
	require.NoError(t, err)
	return &ledger.PartitionState{
		Mirror: "m", Topic: "t", State: epoch.StateMirroring, StateEpoch: 1, Log: *l,
		Lineage: "l", SourceCluster: "s", Path: []string{"s"},
	}
}

// M20: an owner that was frozen finds itself fenced at its first write, by
// whatever it writes first, and never takes the ledger partition back by
// itself.
func TestM20FencedOwnerStaysFenced(t *testing.T) {
	for _, first := range []string{"checkpoint", "record"} {
		t.Run(first, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				x, y := twoOwners(t)
				ctx := t.Context()
				var told []int32
				x.Fenced = func(n int32) { told = append(told, n) }
				n := ledger.PartitionOf("t", 0)
				require.NoError(t, x.Acquire(ctx, n))
				rec := firstRecord(t)
				require.NoError(t, x.Put(ctx, rec))
				old := x.Partition("t", 0).Record

				require.NoError(t, y.Acquire(ctx, n))
				yr := y.Partition("t", 0).Record.Next()
				l, err := yr.Log.Cut(5, 5, 0, 2)
				require.NoError(t, err)
				yr.Log = *l
				require.NoError(t, y.Put(ctx, yr))

				write := map[string]func() error{
					"checkpoint": func() error {
						return x.Checkpoint(ctx, []ledger.Checkpoint{{Topic: "t", Lineage: "l", V: 1, P: 1, Position: 1}})
					},
					"record": func() error {
						base := old
						if s := x.Partition("t", 0); s.Record.StateEpoch > base.StateEpoch {
							base = s.Record
						}
						next := base.Next()
						next.Log = *old.Log.WithEpoch(7, 1) // of what it has in memory
						return x.Put(ctx, next)
					},
				}
				// The view may not have the other's record yet: that is a conflict
				// at most for the writer itself.
				require.NoError(t, x.view.WaitFor(ctx, n, y.view.Position(n)))
				require.ErrorIs(t, write[first](), ledger.ErrFenced)
				require.False(t, x.Has(n))
				require.Equal(t, []int32{n}, told)
				for range 3 {
					require.ErrorIs(t, write["record"](), ledger.ErrFenced)
					require.ErrorIs(t, write["checkpoint"](), ledger.ErrFenced)
				}
				require.Equal(t, []int32{n}, told, "told once")
				require.NoError(t, y.Put(ctx, yr.Next()), "the real owner was not fenced")
				require.Equal(t, y.Partition("t", 0).Log.Spans, yr.Log.Spans)

				// It comes back when the group says so, and what ran has stopped.
				require.Error(t, x.Acquire(ctx, n), "what ran here may still run")
				lost := x.Lost([]int32{n})
				require.Equal(t, map[int32]bool{n: true}, lost)
				x.Forget(lost)
				x.MarkEnded(lost)
				require.NoError(t, x.Acquire(ctx, n))
				require.Empty(t, x.Lost([]int32{n}))
				require.NoError(t, x.Put(ctx, x.Partition("t", 0).Record.Next()))
				require.NoError(t, y.view.WaitFor(ctx, n, x.view.Position(n))) // as above
				require.ErrorIs(t, y.Put(ctx, y.Partition("t", 0).Record.Next()), ledger.ErrFenced)
			})
		})
	}
}

// M20: without a confirmation of the group nothing is written, and nothing is
// acquired.
func TestM20UnconfirmedOwnerWritesNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		x, y := twoOwners(t)
		ctx := t.Context()
		n := ledger.PartitionOf("t", 0)
		require.NoError(t, x.Acquire(ctx, n))
		require.NoError(t, x.Put(ctx, firstRecord(t)))
		healthy := false
		x.Healthy = func() bool { return healthy }
		require.ErrorIs(t, x.Put(ctx, x.Partition("t", 0).Record.Next()), ledger.ErrFenced)
		require.False(t, x.Has(n))
		require.NoError(t, y.Acquire(ctx, n))
		require.ErrorIs(t, x.Acquire(ctx, n), ledger.ErrFenced)
		require.NoError(t, y.Put(ctx, y.Partition("t", 0).Record.Next()), "the other was not fenced")
	})
}

// A write of our own that failed is renewed, without fencing anybody.
func TestRenewAfterOwnFailure(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		x, _ := twoOwners(t)
		n := ledger.PartitionOf("t", 0)
		require.NoError(t, x.Acquire(t.Context(), n))
		short, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
		defer cancel()
		<-short.Done()
		for range 20 { // some of them get the turn first
			require.Error(t, x.Put(short, firstRecord(t)))
		}
		require.NoError(t, x.Put(t.Context(), firstRecord(t)))
		require.True(t, x.Has(n))
	})
}

// The manager would drop the ledger partition after its next take, without ending what runs on it.
func TestFenceOfAPartitionThatIsNotHeld(t *testing.T) {
	o := NewStore(nil, nil)
	o.Fence(3)
	require.Empty(t, o.Lost([]int32{3}))
}
