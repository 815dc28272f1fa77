package restore

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// described writes a history together with its ledger record, and with the descriptions that follow that record.
type described struct {
	history
	t      *testing.T
	record ledger.PartitionState
	all    Failovers
}

func (d *described) take(l *epoch.Log, err error) {
	require.NoError(d.t, err)
	d.record.Log = *l
	d.all.update(&d.record, pendingWrites{})
}

func (d *described) start(gen int16, e int32, at int64, vs ...int64) {
	d.take(d.record.Log.Join(epoch.Chain{{}}).Cut(at, d.p, 0, gen))
	d.record.Log = *d.record.Log.WithEpoch(e, at)
	d.mirror(gen, e, vs...)
}

func (d *described) stopAt(v int64) {
	d.take(d.record.Log.OpenAtEnd(epoch.End{V: v, P: d.p, LivePEnd: d.p}, 1000))
}

func TestH3ReplayFromADescription(t *testing.T) {
	stopped := func(d *described) { d.start(1, 0, 500, 500); d.stopAt(510) }
	for name, tc := range map[string]struct {
		write       func(d *described)
		shown, fail string
	}{
		"stopped": {write: func(d *described) { stopped(d); d.client() }, shown: "0>500 10>510, native"},
		"no stamp is left": {
			write: func(d *described) { stopped(d); d.batches = nil; d.removed(); d.client() },
			shown: "20>520, native",
		},
		"nothing was mirrored": {write: func(d *described) { d.start(1, 0, 500); d.stopAt(500); d.client() }, shown: "0>500, native"},
		"a late write": {
			write: func(d *described) { stopped(d); d.mirror(1, 0, 510); d.client() },
			shown: "0>500 20>520, native",
		},
		"a cut that wrote nothing": {write: func(d *described) { stopped(d); d.client(); d.start(2, 1, 510) }, shown: "0>500, mirrored"},
		"a cut, and mirrored on": {
			write: func(d *described) { stopped(d); d.client(); d.start(2, 1, 510, 510) },
			shown: "0>500 20>510, mirrored",
		},
		"stopped twice in a row": {
			write: func(d *described) { stopped(d); d.client(); d.start(2, 1, 510); d.stopAt(510); d.client() },
			shown: "0>500 20>510, native",
		},
		"levelled": {write: func(d *described) {
			d.p = 1000
			stopped(d)
			d.client()
			d.take(d.record.Log.Level(d.p, epoch.Chain{{}}))
			d.client()
		}, shown: "1000>500 1010>510 1020>1020, native"},
		"levelled at once": {
			write: func(d *described) { d.p = 1000; stopped(d); d.take(d.record.Log.Level(d.p, nil)); d.client() },
			shown: "1000>500 1010>1010, native",
		},
		"then an earlier release": {
			write: func(d *described) { stopped(d); d.mirror(2, 1, 510); d.stop(2, 520, 0, 500, 1, 510); d.client() },
			shown: "0>500 10>510 21>520, native",
		},
		"the second is not described": {
			write: func(d *described) { stopped(d); d.client(); d.start(2, 1, 510); d.client() }, fail: "description of the",
		},
		"all since the start is gone": {
			write: func(d *described) { stopped(d); d.start(2, 1, 510); d.removed() },
			fail:  "removed all its batches",
		},
		"rewritten behind its back": {
			write: func(d *described) { stopped(d); d.client(); d.batches = nil; d.mirror(1, 0, 500); d.client() },
			fail:  "description of the",
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := &described{
				history: history{stops: map[int64]*epoch.Opening{}},
				t:       t,
				record:  ledger.PartitionState{TopicID: ledger.ID{1}},
				all:     Failovers{},
			}
			tc.write(d)
			of := d.all.Of(ledger.ID{1}, 0)
			d.last = of[len(of)-1]
			shown, err := d.shown()
			if tc.fail != "" {
				require.ErrorContains(t, err, tc.fail)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.shown, shown)
		})
	}
}

// An instance whose view lags must not end a newer span, and an export must not bring an older state back.
func TestH3OlderRecordsChangeNothing(t *testing.T) {
	d := &described{t: t, record: ledger.PartitionState{TopicID: ledger.ID{1}}, all: Failovers{}}
	d.start(1, 0, 500, 500)
	mirroring := d.record
	d.stopAt(510)
	stopped, due := d.record, pendingWrites{}
	d.all.update(&mirroring, due)
	require.Empty(t, due)
	require.Error(t, d.all.checkCurrent(&mirroring))
	require.NoError(t, d.all.checkCurrent(&stopped))

	d.client()
	d.start(2, 1, 510)
	require.EqualValues(t, 20, d.all.Of(ledger.ID{1}, 0)[0].End)
	d.all.update(&stopped, due)
	require.Empty(t, due)
	require.Error(t, d.all.checkCurrent(&stopped))
	require.NoError(t, d.all.checkCurrent(&d.record))
}

func TestDescriptionsEndWithTheirBatches(t *testing.T) {
	d := &described{t: t, record: ledger.PartitionState{TopicID: ledger.ID{1}}, all: Failovers{}}
	for n := range int16(5) {
		at := 500 + 10*int64(n)
		d.start(n+1, 10_000*int32(n), at, at)
		d.stopAt(at + 10)
		d.client()
	}
	at := partitionID{topic: ledger.ID{1}}
	all := slices.Clone(d.all[at])
	require.Len(t, all, 5)

	due := pendingWrites{}
	d.all.expire(at, all[1].End-1, due)
	require.Equal(t, all[1:], d.all[at], "one batch of the second failover is left")
	require.Equal(t, pendingWrites{all[0].key(): nil}, due)

	d.all.expire(at, d.p, due)
	require.Equal(t, all[3:], d.all[at], "the newest ones stay in an empty log")
	require.Empty(t, d.all.withOldFailovers())

	d.all.forgetEndedLogs(at)
	require.Empty(t, d.all[at][0].Log.Spans)
	require.NotEmpty(t, all[3].Log.Spans, "a pending write keeps its mapping")
	require.Same(t, all[4], d.all[at][1])
}

// A topic without any stamp is found and rebuilt from what an instance has described.
func TestH3KeeperOutlivesTheLedger(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ctx, s, r := agedSite(t)
		put := func(key string, value []byte) {
			require.NoError(t, s.Writer.PutEntries(ctx, ledger.Entry{Key: key, Value: value}))
		}
		stored := func(n int) {
			t.Helper()
			await.Poll{}.Until(ctx, t, "the descriptions follow", func() bool {
				all, err := ReadFailovers(ctx, s.Client)
				return err == nil && len(all.Of(r.TopicID, 0)) == n
			})
		}
		keep := func() (end func()) {
			keeping, cancel := context.WithCancel(ctx)
			var wg sync.WaitGroup
			wg.Go(func() { s.BackUpFailovers(keeping, 1, slog.New(slog.DiscardHandler)) })
			return func() { cancel(); wg.Wait() }
		}
		e, err := ledger.EntryOf(r)
		require.NoError(t, err)
		put(e.Key, e.Value)
		end := keep()
		stored(1)
		require.NoError(t, s.Writer.PutNotes(ctx, ledger.DetachedNote.New("aged", ledger.Detachment{Step: ledger.Detached})))
		stored(0)
		require.NoError(t, s.Writer.PutNotes(ctx, ledger.DetachedNote.Tombstone("aged")))
		stored(1)
		put(e.Key, nil)
		stored(0)
		put(e.Key, e.Value)
		stored(1)
		end()

		lose := func(asIs bool) {
			put(e.Key, nil)
			require.NoError(t, s.Writer.PutNotes(ctx, lossCheckNote.Tombstone(ledgerNoteID)))
			lost, err := s.MarkLost(ctx, nil, func() {})
			require.NoError(t, err)
			require.Equal(t, []string{"aged"}, lost)
			keep()() // leaves the descriptions of a lost topic alone
			rebuilt, err := s.Rebuild(ctx, map[string]TopicOrigin{"aged": {Mirror: "m"}}, asIs)
			require.NoError(t, err)
			require.NoError(t, s.Store(ctx, rebuilt, nil))
		}
		lose(false)
		require.Equal(t, r.Log, *s.View.Partition("aged", 0).Log)
		lose(true)
		stored(0)
		require.Equal(t, "compact", configOf(ctx, t, kadm.NewClient(s.Client), ledger.FailoversTopic, "cleanup.policy"))
	})
}

func configOf(ctx context.Context, t testing.TB, adm *kadm.Client, topic, key string) (value string) {
	all, err := adm.DescribeTopicConfigs(ctx, topic)
	require.NoError(t, err)
	for _, c := range all[0].Configs {
		if c.Key == key {
			value = c.MaybeValue()
		}
	}
	return value
}
