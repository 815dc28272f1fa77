package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// lagging gives a partition a backlog of 37 MB that is 20 s old.
func lagging(r *Reading, pace float64) {
	r.Safe = ago(20)
	r.Records = 3700
	r.Bytes = 37e6
	r.Pace = pace
	r.Gain = pace / 10_000
}

func TestBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		seconds float64
		cause   string
		change  func(*world, *Reading)
	}{
		"keeping up": {0, "", func(*world, *Reading) {}},
		"a quota":    {185, "the source throttles", func(w *world, r *Reading) { lagging(r, 200e3); w.a.SourceQuota = true }},
		"a young one": {
			185, "the source throttles", func(w *world, r *Reading) { lagging(r, 200e3); r.Safe, w.a.SourceQuota = ago(2), true },
		},
		"no rate yet": {-1, "the destination throttles", func(w *world, r *Reading) { lagging(r, 0); w.a.DestinationQuota = true }},
		"a burst":     {1.85, "", func(_ *world, r *Reading) { lagging(r, 0); r.Safe = ago(1) }},
		"just after a switch": {0, "", func(_ *world, r *Reading) {
			lagging(r, 100)
			r.Safe = time.Time{}
			r.Records = 3
			r.Bytes = 158
		}},
		"the limit": {1.85, "max_bytes_per_second", func(_ *world, r *Reading) { lagging(r, 1000); r.Limited = true }},
		"small batches": {37, "can't merge them because each has its own LogAppendTime", func(_ *world, r *Reading) {
			lagging(r, 1e6)
			r.Queued, r.Singly = true, "each has its own LogAppendTime"
		}},
		"a long way": {
			37, "one batch of a partition in each round trip", func(_ *world, r *Reading) {
				lagging(r, 1e6)
				r.Queued, r.Distant = true, true
			},
		},
		"a slow disk": {37, "wait for the destination", func(_ *world, r *Reading) { lagging(r, 1e6); r.Queued = true }},
		"a slow link": {37, "the link", func(_ *world, r *Reading) { lagging(r, 1e6) }},
		"a small window": {37, "one connection carries about 1.31 MB/s at a round trip of 100 ms", func(_ *world, r *Reading) {
			lagging(r, 1e6)
			r.TCPWindow = tcpwindow.Window{Bytes: 128 << 10, RoundTrip: 100 * time.Millisecond}
		}},
		"taking turns": {74, "the link", func(w *world, r *Reading) {
			lagging(r, 1e6)
			lagging(&w.a.Partitions[1], 0)
			w.a.Partitions[1].Still = 9 * time.Second
		}},
		"side by side": {74, "the link", func(w *world, r *Reading) { lagging(r, 1e6); lagging(&w.b.Partitions[0], 5e5) }},
		"a full disk": {-1, "KAFKA_STORAGE_ERROR", func(w *world, r *Reading) {
			lagging(&w.a.Partitions[1], 1e9)
			r.Safe = ago(9)
			r.Still = 8 * time.Second
			r.DestinationError = "KAFKA_STORAGE_ERROR"
		}},
		"a standstill": {-1, "nothing has moved for 40 s", func(w *world, r *Reading) {
			lagging(&w.a.Partitions[1], 1e9)
			r.Safe, r.Still = ago(41), 40*time.Second
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			c.change(w, &w.a.Partitions[0])
			got := Judge(w.facts()).Mirrors[0].Backlog
			require.InDelta(t, c.seconds, got.Seconds, 0.01)
			require.Contains(t, got.Why.Cause, c.cause)
		})
	}
}

func TestThePartitionThatIsBehindIsBlamed(t *testing.T) {
	w := newWorld()
	lagging(&w.b.Partitions[1], 1000)
	res := Judge(w.facts())
	p := Progress{Backlog: res.Mirrors[0].Backlog, Troubles: res.Troubles}
	behind, why := p.Obstacle("t0-0")
	require.Equal(t, "t1-1", behind)
	require.Equal(t, KindBehind, why.Kind)
}

func TestOnlyWhatMovesIsWaitedFor(t *testing.T) {
	const patient = `(?i)\bwait\b|by itself|as soon as`
	only := func(f *Facts) problem.Problem {
		troubles := Judge(f).Troubles
		require.Len(t, troubles, 1)
		return troubles[0]
	}
	for name, change := range map[string]func(*Reading){
		"a first copy": func(r *Reading) { r.Safe, r.Entry.Checkpoint = time.Time{}, nil },
		"the limit":    func(r *Reading) { r.Limited = true },
	} {
		behind := func(gain float64, still time.Duration) problem.Problem {
			w := newWorld()
			r := &w.a.Partitions[0]
			lagging(r, 1000)
			r.Gain, r.Still = gain, still
			change(r)
			return only(w.facts())
		}
		require.Regexp(t, patient, behind(5, 0).Remedy, name)
		require.NotRegexp(t, patient, behind(-5, 0).Remedy, "%s that falls further behind", name)
		require.NotRegexp(t, patient, behind(5, time.Minute).Remedy, name)
		require.Contains(t, behind(0, time.Minute).Cause, "nothing has moved for 60 s", name)
	}

	between := func(state ledger.State, fill *ledger.Fill, stills ...time.Duration) problem.Problem {
		var c LedgerCounts
		for _, still := range stills {
			r := &ledger.PartitionState{State: state}
			c.Count(PartitionFacts{Partition: &ledger.Partition{Topic: "t", Record: r, Log: &r.Log}, Fill: fill, StalledFor: still})
		}
		return c.findings()[0].Trouble
	}
	fill := &ledger.Fill{Target: 100}
	require.Regexp(t, patient, between(epoch.StateLogAlignment, nil, time.Second).Remedy)
	require.NotContains(t, between(epoch.StateLogAlignment, fill, time.Hour, time.Second).Cause, "nothing has moved", "fills take turns")
	for _, got := range []problem.Problem{
		between(epoch.StateLogAlignment, nil, time.Minute), between(epoch.StateStopping, nil, time.Minute),
		between(epoch.StateLogAlignment, fill, time.Hour, time.Minute),
	} {
		require.NotRegexp(t, patient, got.Remedy)
		require.Contains(t, got.Cause, "nothing has moved for 60 s")
	}
}
