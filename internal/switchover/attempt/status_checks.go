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

// checked is a check with the state that it has examined.
type checked struct {
	switchover.Check
	seq int64
	of  *switchover.Mirror
}

func (s *leader) keepChecked(ctx context.Context, mirror string) {
	s.EachState(ctx, mirror, func(ctx context.Context, st ledger.Switch) {
		// The first pause leaves the clusters to the clients that are just moving.
		pauses := backoff.New(2*time.Second, checkEveryAtMost)
		for st.Settled() && backoff.Sleep(ctx, s.checkPause(mirror, pauses.Next())) {
			if r := s.regular(mirror, st); s.HasFront(mirror) && r.To == s.away(st) {
				_, _ = s.check(ctx, r) // it fails only for an unknown mirror
			}
		}
	})
}

// regular returns the request that the status answers: for the way that is possible, if this half leads it.
func (s *leader) regular(mirror string, st ledger.Switch) request {
	r := request{regular: true, Move: switchover.Move{Mirror: mirror, To: s.Cluster, MaxPause: switchover.DefaultMaxPause}}
	if s.leaders[s.away(st)] == s {
		r.To = s.away(st)
	}
	return r
}

// Checks returns a half's newest check of each mirror that has a front, for the direction that is possible. It asks no cluster.
func (s *Service) Checks(half sites.Cluster) []switchover.Check {
	l := s.leaders[half]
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

func (s *leader) lastCheck(mirror string) (_ switchover.Check, known bool) {
	st := s.State(mirror)
	r := s.regular(mirror, st)
	state := s.stateGate(r)
	if state.Level == switchover.No {
		return *s.judge(r, nil, st, []switchover.Gate{state}), true
	}
	seq := st.Seq + s.SiblingsSeq(mirror)
	s.mu.Lock()
	c, ok := s.checks[mirror]
	s.mu.Unlock()
	if ok && c.seq == seq && c.of == s.Mirrors()[mirror] {
		if c.Ready { // the status shows the instances as they are now, so a yes must not be older
			if g := s.instancesNow(mirror); g.Level == switchover.No {
				return *s.judge(r, nil, st, []switchover.Gate{state, g}), true
			}
		}
		return c.Check, true
	}
	return switchover.Check{
		Mirror:  mirror,
		State:   st.State(),
		Back:    r.To != s.Cluster,
		Way:     s.Way(),
		At:      time.Now().UTC(),
		Gates:   []switchover.Gate{state},
		Verdict: "Ready to switch: not known yet",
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

// thrifty returns a mirror or a wave for a check that no attempt follows, with what all waves share for that. It asks the source
// with the whole mirror's client, so a wave's own has connections only around its switch. The whole mirror's switch has that client
// to itself.
func (s *leader) thrifty(m *switchover.Mirror) (*switchover.Mirror, error) {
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

// A check asks the clusters some dozen questions. So beyond ten waves each is checked more seldom, down to a pace at which status
// still shows the result.
const (
	checkEach        = checkEvery / 10
	checkEveryAtMost = 40 * time.Second
)

// checkPause bounds the pause before a regular check. The checks of waves begin at whole seconds, so that they can share a measurement.
func (s *leader) checkPause(mirror string, pause time.Duration) time.Duration {
	n := len(s.Selection(mirror).Waves())
	pause = min(pause, max(checkEvery, time.Duration(n)*checkEach))
	if n == 0 {
		return pause
	}
	now := time.Now()
	return now.Add(pause).Round(time.Second).Sub(now)
}
