package failover

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover/catchup"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

var eventually = await.Poll{Every: 2 * time.Millisecond, Limit: time.Minute}.Eventually

// rig is a mirror of topic t with two partitions that only the test moves. It owns the whole ledger.
type rig struct {
	Topics // only the methods below are called
	t      *testing.T
	co     *Coordinator

	mu      sync.Mutex
	high    int64 // the source's end in each partition, or -1 if it doesn't respond
	parts   [2]*part
	carried []string // the topics whose configs were compared
	silent  error
}

type part struct {
	r        *rig
	n        int32
	position int64
	hurried  bool
	verdict  Permit
}

func newRig(t *testing.T) *rig {
	c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(ledger.Partitions, ledger.Topic))
	opts := []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}
	quiet := slog.New(slog.DiscardHandler)
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	view := ledger.NewView(ledger.ViewOptions{Client: opts, Logger: quiet, FetchWait: 20 * time.Millisecond})
	writer, err := ledger.NewWriter(ledger.WriterOptions{Client: opts, View: view, Logger: quiet})
	require.NoError(t, err)
	t.Cleanup(writer.Close)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = view.Run(t.Context()) })
	require.NoError(t, view.WaitReady(t.Context()))
	owned := ownership.NewStore(view, writer)
	r := &rig{
		t:    t,
		high: 10,
		co:   New(Options{View: view, Writer: writer, Owned: owned, ClusterID: func() string { return "here" }, Logger: quiet}),
	}
	for n := range int32(2) {
		r.parts[n] = &part{r: r, n: n}
		require.NoError(t, owned.Acquire(t.Context(), ledger.PartitionOf("t", n)))
		require.NoError(t, owned.Put(t.Context(), &ledger.PartitionState{
			Mirror:        "m",
			Topic:         "t",
			Partition:     n,
			State:         epoch.StateMirroring,
			StateEpoch:    1,
			TopicID:       ledger.ID{1},
			SourceCluster: "there",
			Log:           *epoch.Adopt(nil, 0),
		}))
	}
	r.co.Add(Mirror{Name: "m", Refresh: 10 * time.Millisecond, WatchAfterStop: time.Hour, Client: cl, Source: r, Topics: r, Host: r})
	running.Go(func() { r.co.Run(t.Context()) })
	return r
}

func (r *rig) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) until(what string, ok func() bool) {
	r.t.Helper()
	eventually(r.t, what, func() (done bool) { r.with(func() { done = ok() }); return done })
}

func (r *rig) stop() {
	c := ledger.Command{Mirror: "m", Topic: "t", Desired: epoch.StateStopped, CatchUp: true, Seq: 1, At: time.Now().UTC()}
	second := c
	second.Partition = 1
	require.NoError(r.t, r.co.Writer.PutCommands(r.t.Context(), c, second))
}

func (r *rig) Ends(_ context.Context, recs []*ledger.PartitionState, _ SourceTimeouts) *SourceEnds {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := &SourceEnds{At: time.Now(), High: map[partkey.Key]int64{}, NoResponse: map[partkey.Key]error{}}
	for _, rec := range recs {
		k := partkey.Of(rec.Topic, rec.Partition)
		if r.high >= 0 {
			e.High[k] = r.high
		} else {
			e.Err = errors.New("it is gone")
			e.NoResponse[k] = e.Err
		}
	}
	return e
}

func (r *rig) SyncChangedConfigs(_ context.Context, topics []string) (bool, map[string]string) {
	r.with(func() { r.carried = topics })
	return false, nil
}

func (r *rig) ReportFailure(err error)               { r.with(func() { r.silent = err }) }
func (r *rig) Partition(_ string, n int32) Partition { return r.parts[n] }
func (r *rig) Partitions() []Partition               { return []Partition{r.parts[0], r.parts[1]} }
func (*rig) Unreachable() bool                       { return false }
func (*rig) Pool() *conns.Pool                       { return nil }
func (*rig) Deleted() bool                           { return false }
func (*rig) Refusal(string) string                   { return "" }
func (*rig) SyncsConfigs(string) bool                { return true }
func (*rig) NeedsCompactionRestart() bool            { return false }
func (*rig) SyncFinalACLs(context.Context) error     { return nil }
func (*rig) CompareRetention(context.Context)        {}
func (*rig) Trimmed() map[string]bool                { return nil }

func (*rig) Checkpoint(context.Context) {}

func (*rig) ExpectFailovers(int) {}

func (*rig) CompleteGroups(context.Context, []Partition, map[string]bool) (*groups.SwitchSyncResult, error) {
	return nil, nil
}

func (*rig) UnsyncedTopics() map[string]bool { return nil }
func (*part) ReadyForSwitch() bool           { return false }

func (*part) HaltIfCaughtUp(*completenote.SourceEnds, Permit) (done, soon bool) { return false, false }

func (*part) SwitchProgress() SwitchProgress { return NotComplete }
func (*part) Stop()                          {}

func (*rig) AllTopics(context.Context, time.Duration) (*ask.Snapshot, error) {
	return nil, errors.New("it lists nothing")
}

func (*rig) Ledger(context.Context, time.Time) (*ledger.View, map[string]bool, error) {
	return nil, nil, nil
}

func (p *part) Key() partkey.Key       { return partkey.Of("t", p.n) }
func (p *part) SuspendRateLimit()      { p.r.with(func() { p.hurried = true }) }
func (*part) SetSourceEnd(*SourceEnds) {}
func (p *part) SetPermit(v Permit)     { p.r.with(func() { p.verdict = v }) }

func (*part) Producers() (*ledger.PartitionState, *producers.Table, int64) { return nil, nil, 0 }

func (p *part) WaitingFailover() (c *ledger.Command) {
	p.r.with(func() {
		if !p.verdict.Released {
			c = p.r.co.View.Command("t", p.n)
		}
	})
	return c
}

func (p *part) CatchUpProgress(string) (x catchup.Observation) {
	p.r.with(func() { x = catchup.Observation{Mine: true, Agreed: true, Position: p.position} })
	return x
}

func TestPartitionsAreReleasedTogetherAtTheSourcesEnd(t *testing.T) {
	r := newRig(t)
	r.with(func() { r.parts[0].position, r.parts[1].position = 10, 4 })
	r.stop()
	eventually(t, "the progress is told", func() bool {
		notes := ledger.FailoverProgressNote.All(r.co.View)
		if len(notes) != 1 {
			return false
		}
		p, err := ledger.FailoverProgressNote.Read(notes[0])
		return err == nil && p.Topics["t"].Behind == 6
	})
	r.with(func() {
		require.Equal(t, Permit{Seq: 1}, r.parts[0].verdict, "it waits for the other")
		require.True(t, r.parts[1].hurried)
		r.parts[1].position = 10
	})
	r.until("both are released", func() bool { return r.parts[0].verdict.Released && r.parts[1].verdict.Released })
	r.with(func() {
		require.Equal(t, Permit{Seq: 1, Released: true, SourceResponded: true}, r.parts[1].verdict)
		require.Equal(t, []string{"t"}, r.carried)
	})
	eventually(t, "the progress is removed", func() bool { return len(ledger.FailoverProgressNote.All(r.co.View)) == 0 })
}

func TestASilentSourceHoldsUpNoFailover(t *testing.T) {
	r := newRig(t)
	r.with(func() { r.high = -1 })
	r.stop()
	r.until("both are released", func() bool { return r.parts[0].verdict.Released && r.parts[1].verdict.Released })
	r.with(func() {
		require.Equal(t, Permit{Seq: 1, Released: true, Why: "the source did not answer: it is gone"}, r.parts[0].verdict)
		require.Error(t, r.silent)
		require.Empty(t, r.carried)
	})

	order := ledger.FailoverOrder{Mirror: "m", At: time.Now().UTC(), LedgerPartition: ledger.PartitionOf("t", 0)}
	require.NoError(t, r.co.Writer.PutNotes(t.Context(), ledger.FailoverOrderNote.New("o", order)))
	var a ledger.FailoverTopics
	eventually(t, "the order is answered", func() bool { _, a = r.co.View.FailoverOrder("o", time.Now()); return a.Done })
	require.Equal(t, "it lists nothing", a.Error)
}

func (r *rig) Changed(*active.Cursor) ([]Partition, bool) { return r.Partitions(), false }
