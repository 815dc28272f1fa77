package mirror

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// H18, the whole way: a mirror that was stopped is started while its source is a mirror by now and reached at its brokers.
// Nothing of that is in the ledger but the refusal.
func TestH18StartWhenTheSourceBecameAMirror(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
		for _, c := range []*kfake.Cluster{src, dst} {
			require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, c)), 0))
		}
		require.NoError(t, fakeClient(t, src).ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
		x := startManaged(t, src, dst, "t")
		is := func(st ledger.State) {
			t.Helper()
			eventually(t, string(st), func() bool {
				e := x.view.Partition("t", 0)
				return e != nil && e.Record != nil && e.Record.State == st
			})
		}
		command := func(d ledger.State, seq int64) {
			require.NoError(t, x.writer.PutCommands(t.Context(), ledger.Command{
				Mirror:  "m",
				Topic:   "t",
				Desired: d,
				Seq:     seq,
				By:      ledger.Origin{Verb: "test"},
			}))
		}
		eventually(t, "mirrored", func() bool { e := x.view.Partition("t", 0); return e != nil && e.Live.Tail().VEnd == 1 })
		command(epoch.StateStopped, 1)
		is(epoch.StateStopped)
		x.end()
		up := startManaged(t, dst, src)
		require.NoError(t, up.view.WaitReady(t.Context()))
		require.NoError(t, up.writer.Acquire(t.Context(), ledger.PartitionOf("t", 0)))
		require.NoError(t, up.writer.Put(t.Context(), firstRecord(t)))
		up.end()

		x = startManaged(t, src, dst, "t")
		is(epoch.StateStopped)
		was := x.view.Partition("t", 0).Record.StateEpoch
		command(epoch.StateMirroring, 2)
		eventually(t, "refused", func() bool {
			r := x.view.Partition("t", 0).Record
			return r.State == epoch.StateStopped && strings.Contains(r.Error, "source.bootstrap")
		})
		r := x.view.Partition("t", 0).Record
		require.Equal(t, epoch.StateStopped, r.Desired)
		require.LessOrEqual(t, r.StateEpoch, was+2, "the refusal, and at most a look under a new leader")
	})
}

// A ledger of the source that can't be read (no right, a partition without a
// leader) is one partition's to wait for: who waits for its turn can be stopped,
// or neither a sync of topics nor a hand-over would ever end.
func TestSourceLedgerHoldsNobodyUp(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakeCluster(t, kfake.SeedTopics(ledger.Partitions, ledger.Topic))
		asked := make(chan struct{}, 1)
		c.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.KeepControl()
			select {
			case asked <- struct{}{}:
			default:
			}
			return nil, errors.New("closed"), true
		})
		cl := fakeClient(t, c)
		s := &runningMirror{
			o:            MirrorOptions{Source: Access{Client: fakekafka.Options(t, c.ListenAddrs()), Dialer: dialer(t)}},
			log:          slog.New(slog.DiscardHandler),
			sharedSource: &sharedSource{client: cl, endpoint: endpointCache{probeToken: make(chan struct{}, 1)}},
			m:            &Manager{opts: Options{View: ledger.NewView(ledger.ViewOptions{Logger: slog.New(slog.DiscardHandler)})}},
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan epoch.SourceRecord)
		go func() { ended <- s.sourceState(ctx, "t", 0) }()
		<-asked
		other, stop := context.WithCancel(t.Context())
		stop()
		require.Equal(t, epoch.Unreadable, s.sourceState(other, "t", 1).Reading)
		s.endpoint.hasBypassedLedger() // whoever needs its fields does not wait either
		cancel()
		require.Equal(t, epoch.Unreadable, (<-ended).Reading)
	})
}
