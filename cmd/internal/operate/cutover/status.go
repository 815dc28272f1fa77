package cutover

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// checkEvery is how often an instance checks the gates for its status.
const checkEvery = 15 * time.Second

// checked is a check with the state that it has examined.
type checked struct {
	Check
	seq int64
}

func (s *Service) keepChecked(ctx context.Context, mirror string) {
	s.eachState(ctx, mirror, func(ctx context.Context, st ledger.Switch) {
		// The first pause leaves the clusters to the clients that are just moving.
		for pauses := backoff.New(2*time.Second, checkEvery); st.Settled() && pauses.Sleep(ctx); {
			if s.hasFront(mirror) && (s.pair == nil || st.Side == epoch.SideSource) {
				_, _ = s.Check(ctx, Request{Mirror: mirror, Back: st.Side == epoch.SideDestination}) // it fails only for an unknown mirror
			}
		}
	})
}

func (s *Service) hasFront(mirror string) bool { return len(s.awaited(mirror, true)) > 0 }

// Checks returns the newest check of each mirror that has a front, for the direction that is possible. It asks no cluster.
func (s *Service) Checks() []Check {
	out := []Check{}
	for _, mirror := range s.o.View.Switched() {
		if c, _ := s.lastCheck(mirror); s.hasFront(mirror) && (s.pair == nil || s.front(mirror) != nil) {
			out = append(out, c)
		}
	}
	return out
}

func (s *Service) lastCheck(mirror string) (_ Check, known bool) {
	st := s.o.View.Switch(mirror)
	r := Request{Mirror: mirror, Back: st.Side == epoch.SideDestination && s.pair == nil}
	state := s.stateGate(r, st)
	if state.Level == No {
		return *s.judge(r, nil, st, []Gate{state}), true
	}
	seq := st.Seq + s.siblingsSeq(mirror)
	s.mu.Lock()
	defer s.mu.Unlock()
	if c, ok := s.checks[mirror]; ok && c.seq == seq {
		return c.Check, true
	}
	return Check{Mirror: mirror, State: st.State(), Back: r.Back, Way: s.Way(), At: time.Now().UTC(), Gates: []Gate{state}, Verdict: "Ready to switch: not known yet"}, false
}

func (s *Service) setOpen(mirror string, open bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[mirror] = open
}

func (s *Service) isOpen(mirror string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open[mirror]
}

// Describe sends nothing, because the metrics exist only for mirrors with a front.
func (s *Service) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector].
func (s *Service) Collect(out chan<- prometheus.Metric) {
	for mirror := range s.layout.Load().fronts {
		collectFront(out, mirror, s.isOpen(mirror))
	}
	for _, mirror := range s.o.View.Switched() {
		s.collectSwitch(out, mirror)
	}
}

func (s *Service) collectSwitch(out chan<- prometheus.Metric, mirror string) {
	c, known := s.lastCheck(mirror)
	out <- gauge("lockstep_switch_state", "1 for the state of the mirror's switch.", true, prometheus.Labels{"mirror": mirror, "state": c.State})
	if known && s.hasFront(mirror) {
		out <- gauge("lockstep_switch_ready", "1 if the last check found that clients can move to the other cluster.", c.Ready, prometheus.Labels{"mirror": mirror})
	}
}

func collectFront(out chan<- prometheus.Metric, mirror string, open bool) {
	out <- gauge("lockstep_front_open", "1 while this instance's front passes requests on.", open, prometheus.Labels{"mirror": mirror})
}

func gauge(name, help string, set bool, labels prometheus.Labels) prometheus.Metric {
	value := 0.0
	if set {
		value = 1
	}
	return prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels), prometheus.GaugeValue, value)
}
