package monitor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

func TestHistoryKeepsTheWorstOfAnHour(t *testing.T) {
	h := history{}
	for s := range int64(7200) {
		m := verdict.Mirror{Name: "dc1", BytesPerSecond: -1, Verdict: verdict.Verdict{LossSeconds: float64(9 - s%10)}}
		h.add(&verdict.Result{At: time.Unix(s, 0), Mirrors: []verdict.Mirror{m}})
	}
	require.Len(t, h["dc1"], 360)
	require.Equal(t, Point{Unix: 3600, BytesPerSecond: -1, LossSeconds: 9}, h["dc1"][0])
}

func TestMetricsAreTheVerdictsNumbers(t *testing.T) {
	c := New(Options{View: ledger.NewView(ledger.ViewOptions{})}).Collector().(*collector)
	v := verdict.Verdict{
		State:               verdict.NotNow,
		LossSeconds:         0.4,
		LossRecords:         12,
		LossBytes:           3000,
		GroupsBackSeconds:   -1,
		SourceSilentSeconds: 0.1,
	}
	reg := prometheus.NewRegistry()
	reg.MustRegister(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) {
		c.collect(ch, &verdict.Result{Mirrors: []verdict.Mirror{{Verdict: v}}, Troubles: make([]problem.Problem, 2)})
	}))
	families, err := reg.Gather()
	require.NoError(t, err)
	got := map[string]string{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			got[strings.TrimPrefix(f.GetName(), "lockstep_failover_")] += fmt.Sprint(m.GetGauge().GetValue())
		}
	}
	require.Equal(t, map[string]string{
		"ready": "0", "verdict": "01000", "loss_seconds": "0.4", "loss_records": "12", "loss_bytes": "3000",
		"groups_back_seconds": "NaN", "source_unheard_seconds": "0.1", "troubles": "2",
	}, got)
}

func TestEventsOfAPartition(t *testing.T) {
	s := &partitionMemo{
		state: &ledger.PartitionState{
			State: epoch.StateMirroring,
			Log:   epoch.Log{Spans: []epoch.Span{{Kind: epoch.Mirrored}}, Chain: epoch.Chain{{Epoch: 1}}},
		},
	}
	step := func(change func(*ledger.PartitionState), want ...string) {
		t.Helper()
		var j eventLog
		p := &ledger.Partition{
			Topic:   "t",
			Record:  s.state.Next(),
			Command: &ledger.Command{By: ledger.Origin{Verb: "verb", Who: "ann@host"}},
		}
		change(p.Record)
		j.observePartition(s, p, time.Now())
		s.state = p.Record
		var got []string
		for _, e := range j.events {
			got = append(got, e.Text)
		}
		require.ElementsMatch(t, want, got)
	}
	step(func(r *ledger.PartitionState) { r.Log.Start = 5 })
	step(func(r *ledger.PartitionState) { r.Log.Chain[0].Epoch++ }, "Records of a new leader of the source arrived")
	step(func(r *ledger.PartitionState) { r.Log.Spans[0].PEpoch++ }, "The destination elected a new leader")
	step(func(r *ledger.PartitionState) { r.CutAt = r.StateEpoch }, "The log was truncated to follow the source")
	step(func(r *ledger.PartitionState) { r.State = epoch.StateFailed }, "Mirroring failed")
	step(func(r *ledger.PartitionState) { r.Retries++ })
	step(func(r *ledger.PartitionState) { r.State, r.Left = epoch.StateStopped, &ledger.Left{At: time.Now()} }, "Failed over by ann@host")
	step(func(r *ledger.PartitionState) {
		r.State, r.Cut = epoch.StateMirroring, &ledger.Truncation{From: 3, End: 9}
	},
		"Mirroring began again after a failback by ann@host", "Diverged records were hidden")
}

func TestAReportIsKeptUntilItsPartitionsAreTakenOver(t *testing.T) {
	o := &publisher{mirrors: []verdict.Mirror{{Owners: map[int32]string{7: "not replaced"}}}}
	require.True(t, o.ownsPartitions("not replaced"))
	require.False(t, o.ownsPartitions("old"))
}

func TestAnEventCountsEachPartitionOnce(t *testing.T) {
	var j eventLog
	a := &ledger.Partition{Topic: "a", Live: &ledger.LocalState{}}
	b := &ledger.Partition{Topic: "b", Live: &ledger.LocalState{}}
	for _, p := range []*ledger.Partition{a, b, a} {
		j.add(Event{Text: "an election"}, p)
	}
	require.Len(t, j.events, 1)
	require.Equal(t, 2, j.events[0].Partitions)
	require.Equal(t, []string{"a", "b"}, j.events[0].Topics)
}

func TestAStoredYesEndsWithTheSource(t *testing.T) {
	checks := []switchover.Check{{Mirror: "dc1", Ready: true}, {Mirror: "dc2", Ready: true}}
	withdrawStaleYes(checks, &verdict.Mirror{Name: "dc1", Verdict: verdict.Verdict{State: verdict.SourceGone}}, nil)
	require.Equal(t, []bool{false, true}, []bool{checks[0].Ready, checks[1].Ready})
	withdrawStaleYes(checks, &verdict.Mirror{Name: "dc2"}, []problem.Problem{{Mirror: "dc2", Kind: verdict.KindPaused, Blocks: true}})
	require.False(t, checks[1].Ready, "or with a pause")
}
