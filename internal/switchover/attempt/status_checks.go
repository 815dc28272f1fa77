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

// periodicRequest describes the switch whose gates are checked periodically for the status. Normally that is a switch to the cluster that
// the clients are not using. But with two sites, s runs only the switches to its own cluster, so the request always names that cluster.
func (s *switchLeader) periodicRequest(mirror string, st ledger.Switch) request {
	r := request{periodic: true, Move: switchover.Move{Mirror: mirror, To: s.Cluster, MaxPause: switchover.DefaultMaxPause}}
	if s.leaders[s.clusterWithoutClients(st)] == s {
		r.To = s.clusterWithoutClients(st)
	}
	return r
}

// Checks returns, for each mirror that has a front, whether a switch would work now. The results are cached from the last time that the
// gates were checked, so Checks sends no request to a cluster. The parameter selects whose ledger is used.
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

// Describe implements [prometheus.Collector]. It announces no metrics, which makes the collector unchecked. The metrics aren't known in
// advance, because they exist only for mirrors with a front.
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

// withSharedSource makes it cheaper to check the gates of many waves. It returns a copy of the mirror or wave m, which must be used only
// for checks and not for a switch.
//
// All such copies share one measurement of the mirror's backlog. They also use the whole mirror's Kafka client for the source, so a wave's
// own client needs connections only for the wave's switch. While the whole mirror is being switched, each wave uses its own client.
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

// Each wave's gates are checked periodically, which takes a few dozen requests to the clusters. So with more than ten waves, the interval
// grows with their number. It never exceeds checkEveryAtMost, because the status stops showing a result that is too old.
const (
	checkEveryPerWave = checkEvery / 10
	checkEveryAtMost  = 40 * time.Second
)

// checkPause returns how long to sleep before the gates are checked again. It caps the given duration at the regular interval, which grows
// with the number of waves. With waves, the sleep ends at a whole second, so that their checks coincide and can share one measurement of
// the backlog.
func (s *switchLeader) checkPause(mirror string, pause time.Duration) time.Duration {
	n := len(s.Selection(mirror).Waves())
	pause = min(pause, max(checkEvery, time.Duration(n)*checkEveryPerWave))
	if n == 0 {
		return pause
	}
	now := time.Now()
	return now.Add(pause).Round(time.Second).Sub(now)
}
