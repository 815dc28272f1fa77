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

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestCommitEndsWhenTheBrokerNeverAnswers(t *testing.T) {
	ctx := t.Context()
	c, err := kfake.NewCluster(kfake.NumBrokers(1))
	require.NoError(t, err)
	t.Cleanup(c.Close)
	opts := []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...), kgo.MetadataMinAge(10 * time.Millisecond)}
	adm, err := kadm.NewOptClient(opts...)
	require.NoError(t, err)
	defer adm.Close()
	require.NoError(t, ledger.EnsureTopic(ctx, adm, 1))
	view := ledger.NewView(ledger.ViewOptions{Client: opts, Logger: slog.New(slog.DiscardHandler)})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { _ = view.Run(ctx) })
	require.NoError(t, view.WaitReady(ctx))
	w, err := New(ctx, opts, view, nil, false)
	require.NoError(t, err)
	defer w.Close()

	w.patience = time.Second
	c.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		return nil, nil, true
	})
	require.NoError(t, w.Written.Add(at(1, 1)))
	require.ErrorContains(t, w.Commit(ctx), "has not taken the records within 1s")
}
