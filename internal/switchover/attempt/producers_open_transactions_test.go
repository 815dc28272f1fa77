package attempt

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// flushed returns a producer whose transaction waits for its commit.
func (r *rig) flushed(c *kfake.Cluster, id string) *kgo.Client {
	cl := fakekafka.Client(r.t, c, kgo.TransactionalID(id), kgo.TransactionTimeout(5*time.Minute))
	require.NoError(r.t, cl.BeginTransaction())
	r.write(cl)
	return cl
}

func (r *rig) passage(v *ledger.View, side epoch.Side, id string) txnnote.IDState {
	stay, err := txnnote.Store{View: v, Mirror: testMirror}.Snapshot(side)
	require.NoError(r.t, err)
	return stay.IDs[id]
}

// Without the note of the last switch, nobody knows under which identity and sequences a producer goes on.
func TestUnreadableStayMakesProducersAbort(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		require.NoError(t, r.flushed(r.src, "sink").EndTransaction(t.Context(), kgo.TryCommit))
		garbled := &ledger.Note{Subject: "txn-stay.source", ID: testMirror, Value: []byte(`{"later":1}`)}
		require.NoError(t, r.other.Writer.PutNotes(t.Context(), garbled))
		report := r.other.switches(switchover.Request{}, switchover.Switched)
		require.Contains(t, strings.Join(report.Warnings, "\n"), garbled.Key())
		require.True(t, r.passage(r.other.View, epoch.SideDestination, "sink").MustAbort)
	})
}

func TestW18SwitchWaitsForACommit(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		sink := r.flushed(r.src, "sink")
		report := r.other.switches(switchover.Request{MaxPauseMillis: 200, Force: true}, switchover.GivenUp)
		require.Contains(t, report.Why, `transaction "sink" did not end within 200ms`)
		require.Zero(t, report.PauseMillis, "no fence began")
		r.settled(epoch.SideSource)

		r.other.begin(switchover.Request{})
		r.eventually("the switch waits", func() bool {
			report, _ = r.other.report(testMirror)
			return report.CurrentStep == "transactions"
		})
		require.NoError(t, sink.EndTransaction(t.Context(), kgo.TryCommit))
		report = r.other.ended(switchover.Switched)
		require.Contains(t, report.Data, "Nothing is missing")
		require.Empty(t, report.Aborted)
		r.settled(epoch.SideDestination)
		id, e, err := sink.ProducerID(t.Context())
		require.NoError(t, err)
		p := r.passage(r.owner.View, epoch.SideDestination, "sink")
		require.Equal(t, &txnnote.Identity{ID: id, Epoch: e}, p.Client)
		require.False(t, p.MustAbort)

		r.flushed(r.dst, "back")
		require.Contains(t, r.other.switches(switchover.Request{
			Back:           true,
			DiscardLocal:   true,
			MaxPauseMillis: 200,
		}, switchover.GivenUp).Why, `transaction "back" did not end`)
	})
}

func TestW18AbortedTransactionIsNamed(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.flushed(r.src, "sink")
		report := r.other.switches(switchover.Request{AbortTransactions: true}, switchover.Switched)
		require.Equal(t, []string{`transaction "sink"`}, report.Aborted)
		require.Contains(t, report.Data, `transaction "sink"`)
		require.NotContains(t, report.Data, "Nothing is missing")
		require.True(t, r.passage(r.other.View, epoch.SideDestination, "sink").MustAbort)
	})
}

// A coordinator leaves out the ids that Lockstep may not describe.
func TestW18HiddenTransactionIsFound(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.flushed(r.src, "hidden")
		r.src.ControlKey(kmsg.ListTransactions.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.src.KeepControl()
			return q.ResponseKind(), nil, true
		})
		require.Contains(t, r.other.switches(switchover.Request{MaxPauseMillis: 200}, switchover.GivenUp).Why,
			"a transaction in orders-0 did not end")
	})
}

func TestW18TransactionSlipsThroughBeforeTheFence(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		late := r.flushed(r.src, "late")
		require.NoError(t, late.EndTransaction(t.Context(), kgo.TryCommit))
		require.NoError(t, late.BeginTransaction())
		r.other.onFence(func(context.Context) error { r.write(late); return nil })
		require.Contains(t, r.other.switches(switchover.Request{}, switchover.GivenUp).Why,
			`transaction "late" began just before the clients were held back`)
		r.other.onFence(nil)
		r.settled(epoch.SideSource)
	})
}
