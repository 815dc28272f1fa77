package attempt

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// checkEvery is how often an instance checks the gates for its status.
const checkEvery = 15 * time.Second

// cachedCheck is the result of the latest check before a switch, kept for `lockstep status`. It includes the switch state's sequence number
// and the mirror's configuration at the time, so that an outdated result can be detected.
type cachedCheck struct {
	switchover.Check
	seq    int64
	mirror *switchover.Mirror
}

func (s *switchLeader) checkPeriodically(ctx context.Context, mirror string) {
	s.EachState(ctx, mirror, func(ctx context.Context, st ledger.Switch) {
		// The first pause keeps the check from adding load to the clusters while clients are still moving.
		pauses := backoff.New(2*time.Second, checkEveryAtMost)
		for st.Settled() && backoff.Sleep(ctx, s.checkPause(mirror, pauses.Next())) {
			if r := s.periodicRequest(mirror, st); s.HasFront(mirror) && r.To == s.clusterWithoutClients(st) {
				_, _ = s.check(ctx, r) // check fails only for an unknown mirror
			}
		}
	})
}

// periodicRequest returns the request for the periodic check that the status shows. The request is for a switch to the cluster that the
// clients are not using, if s runs such switches. Otherwise it is for a switch to the cluster of s.
func (s *switchLeader) periodicRequest(mirror string, st ledger.Switch) request {
	r := request{periodic: true, Move: switchover.Move{Mirror: mirror, To: s.Cluster, MaxPause: switchover.DefaultMaxPause}}
	if s.leaders[s.clusterWithoutClients(st)] == s {
		r.To = s.clusterWithoutClients(st)
	}
	return r
}

// Checks returns the newest cached check of each mirror that has a front, for the direction in which a switch is possible. It uses the
// ledger of the given cluster. Checks sends no request to a cluster.
func (s *Service) Checks(cluster sites.Cluster) []switchover.Check {
	l := s.leaders[cluster]
	driven := s.Fronts.Driven()
	out := []switchover.Check{}
	for _, mirror := range l.View.SwitchedMirrors() {
		c, _ := l.lastCheck(mirror)
		if l.HasFront(mirror) && slices.Contains(driven, mirror) {
			out = append(out, c)
		}
	}
	return out
}

func (s *switchLeader) lastCheck(mirror string) (_ switchover.Check, known bool) {
	st := s.State(mirror)
	r := s.periodicRequest(mirror, st)
	state := s.stateGate(r)
	if state.Level == switchover.No {
		return *s.summariseGates(r, nil, st, []switchover.Gate{state}), true
	}
	seq := st.Seq + s.SiblingsSeq(mirror)
	s.mu.Lock()
	c, ok := s.checks[mirror]
	s.mu.Unlock()
	if ok && c.seq == seq && c.mirror == s.Mirrors()[mirror] {
		if c.Ready {
			// The status shows the instances as they are now. So check the instances again, in case a cached "ready" contradicts that.
			if g := s.plannedInstancesGate(mirror); g.Level == switchover.No {
				return *s.summariseGates(r, nil, st, []switchover.Gate{state, g}), true
			}
		}
		return c.Check, true
	}
	return switchover.Check{
		Mirror:    mirror,
		State:     st.State(),
		Back:      r.To != s.Cluster,
		Direction: s.Direction(),
		At:        time.Now().UTC(),
		Gates:     []switchover.Gate{state},
		Verdict:   "Ready to switch: not known yet",
	}, false
}

// Describe sends nothing, because the metrics exist only for mirrors with a front.
func (s *Service) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector].
func (s *Service) Collect(out chan<- prometheus.Metric) {
	gauge := func(name, help string, set bool, labels prometheus.Labels) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels),
			prometheus.GaugeValue, map[bool]float64{true: 1}[set])
	}
	for mirror := range s.leaders[sites.Second].AllFronts() {
		gauge("lockstep_front_open", "1 while this instance's front passes requests on.",
			s.Fronts.IsOpen(mirror), prometheus.Labels{"mirror": mirror})
	}
	for _, mirror := range s.Fronts.Driven() {
		l := s.leaders[s.Fronts.InUse(mirror).Other()]
		if !slices.Contains(l.View.SwitchedMirrors(), mirror) {
			continue
		}
		c, known := l.lastCheck(mirror)
		gauge("lockstep_switch_state", "1 for the state of the mirror's switch.",
			true, prometheus.Labels{"mirror": mirror, "state": c.State})
		if known && l.HasFront(mirror) {
			gauge("lockstep_switch_ready", "1 if the last check found that clients can move to the other cluster.",
				c.Ready, prometheus.Labels{"mirror": mirror})
		}
	}
}

// withSharedSource returns the mirror or wave m, adapted for a check that no switch follows. The result shares its measurement of progress
// with all waves. It also uses the whole mirror's Kafka client for the source. So a wave's own client has connections only around the time
// of the wave's switch. While the whole mirror is being switched, its client is not shared.
func (s *switchLeader) withSharedSource(m *switchover.Mirror) (*switchover.Mirror, error) {
	if len(m.Waves.Waves()) == 0 {
		return m, nil
	}
	shared := *m
	began := time.Now()
	shared.Progress = func() verdict.Progress { return s.ProgressSince(m.Mirror, began) }
	if name := m.Waves.Mirror(); s.State(name).Settled() {
		whole, err := s.Mirror(name)
		if err != nil {
			return nil, err
		}
		shared.Source = whole.Source
	}
	return &shared, nil
}

// A check sends a few dozen requests to the clusters. So with more than ten waves, each wave is checked less often. The interval is at most
// checkEveryAtMost, which is short enough for the status to keep showing the result.
const (
	checkEveryPerWave = checkEvery / 10
	checkEveryAtMost  = 40 * time.Second
)

// checkPause limits the pause before a periodic check. The checks of waves begin at whole seconds, so that they can share a measurement.
func (s *switchLeader) checkPause(mirror string, pause time.Duration) time.Duration {
	n := len(s.Selection(mirror).Waves())
	pause = min(pause, max(checkEvery, time.Duration(n)*checkEveryPerWave))
	if n == 0 {
		return pause
	}
	now := time.Now()
	return now.Add(pause).Round(time.Second).Sub(now)
}
