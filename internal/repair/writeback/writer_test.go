package writeback

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newWriter(t testing.TB) (*kfake.Cluster, *Writer) {
	ctx := t.Context()
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	opts := fakekafka.Options(t, c.ListenAddrs(), kgo.MetadataMinAge(10*time.Millisecond))
	adm, err := kadm.NewOptClient(opts...)
	require.NoError(t, err)
	defer adm.Close()
	require.NoError(t, ledger.EnsureTopic(ctx, adm, 1))
	view := ledger.NewView(ledger.ViewOptions{Client: opts, Logger: slog.New(slog.DiscardHandler)})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { _ = view.Run(ctx) })
	require.NoError(t, view.WaitReady(ctx))
	w, err := New(ctx, opts, view, nil, false, &AtomicUnits{})
	require.NoError(t, err)
	t.Cleanup(w.Close)
	return c, w
}

func TestCommitEndsWhenTheBrokerNeverAnswers(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c, w := newWriter(t)
		w.timeout = time.Second
		c.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.KeepControl()
			return nil, nil, true
		})
		require.NoError(t, w.Written.Add(at(1, 1)))
		require.ErrorContains(t, w.Commit(t.Context()), "has not taken the records within 1s")
	})
}

func TestWritesObeyTheProxysRules(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ctx := t.Context()
		c, w := newWriter(t)
		to, err := ledger.NewWriter(ledger.WriterOptions{
			Client: fakekafka.Options(t, c.ListenAddrs()),
			View:   w.view,
			Logger: slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)
		defer to.Close()
		stop := &ledger.PartitionState{
			Mirror:     "dc1",
			Topic:      "orders",
			Partition:  1,
			State:      epoch.StateStopped,
			StateEpoch: 1,
			CommandSeq: 1,
		}
		require.NoError(t, to.Acquire(ctx, ledger.PartitionOf("orders", 1)))
		require.NoError(t, to.Put(ctx, stop))
		refused := func(why string) {
			t.Helper()
			_, err := w.Add(ctx, stop, Record{Record: at(1, 1)})
			require.NoError(t, err)
			require.ErrorContains(t, w.Commit(ctx), why)
		}
		command := func(seq int64, by ledger.Origin) {
			require.NoError(t, to.PutCommands(ctx, ledger.Command{Mirror: "dc1", Topic: "orders", Partition: 1, Seq: seq, By: by}))
			require.Eventually(t, func() bool {
				c := w.view.Partition("orders", 1).Command
				return c != nil && c.Seq == seq
			}, time.Minute, 10*time.Millisecond)
		}

		require.NoError(t, to.PutNotes(ctx, ledger.DetachedNote.New("orders", ledger.Detachment{Step: ledger.Rewriting})))
		refused("while a detach rewrites it")
		require.NoError(t, to.PutNotes(ctx, ledger.DetachedNote.New("orders", ledger.Detachment{Step: ledger.Levelling})))
		refused("while a detach levels it")
		command(1, ledger.SwitchOrigin(3))
		refused("because a switch")
		command(2, ledger.Origin{Verb: "start"})
		refused("is failing back")
	})
}
