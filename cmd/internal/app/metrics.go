package app

import (
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// gather returns the process's metrics, and those of the halves that mirror.
func (a *app) gather() ([]*dto.MetricFamily, error) {
	h := a.idle("")
	if len(a.halves) == 1 {
		return prometheus.Gatherers{a.reg, h.reg, h.mirrors}.Gather()
	}
	both := bothHalves{
		[2]prometheus.Gatherer{a.halves[0].mirrors, a.halves[1].mirrors},
		func(wave string) int { return a.idle(wave).index },
	}
	return prometheus.Gatherers{a.reg, h.reg, both}.Gather()
}

// bothHalves joins the metrics of two halves' mirrors, which change roles at each switch.
type bothHalves struct {
	halves [2]prometheus.Gatherer
	// idle returns the half that copies a mirror or a wave. In the other one its partitions are STOPPED, and have no lag.
	idle func(wave string) int
}

// afterFailover reports whether a metric tells what a failover has left undone. Only the half that took the clients knows that.
func afterFailover(f *dto.MetricFamily) bool {
	return f.GetName() == "lockstep_mirror_late_records" || f.GetName() == "lockstep_groups_owed"
}

// Gather takes each series from the half that knows it. It adds the counters up, because they would otherwise jump at a switch,
// and alerts would take old events for new ones.
func (b bothHalves) Gather() (all []*dto.MetricFamily, err error) {
	idle := map[string]int{} // A switch during the scrape must not let both halves give the same series.
	copies := func(half int, m *dto.Metric) bool {
		wave := waveLabel(m)
		if _, ok := idle[wave]; !ok {
			idle[wave] = b.idle(wave)
		}
		return idle[wave] == half
	}
	for half, g := range b.halves {
		families, failed := g.Gather()
		err = errors.Join(err, failed)
		for _, f := range families {
			counter := f.GetType() == dto.MetricType_COUNTER
			if !counter {
				f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool { return copies(half, m) == afterFailover(f) })
			}
			switch i := slices.IndexFunc(all, func(own *dto.MetricFamily) bool { return own.GetName() == f.GetName() }); {
			case i < 0:
				all = append(all, f)
			case counter:
				addCounters(all[i], f)
			default:
				all[i].Metric = append(all[i].Metric, f.Metric...)
			}
		}
	}
	return all, err
}

// waveLabel returns the mirror or the wave that a series is about, or "".
func waveLabel(m *dto.Metric) string {
	for _, l := range m.GetLabel() {
		if l.GetName() == "mirror" {
			return l.GetValue()
		}
	}
	return ""
}

func addCounters(to, from *dto.MetricFamily) {
	labels := func(m *dto.Metric) (key string) {
		for _, l := range m.GetLabel() {
			key += l.GetValue() + "\x00"
		}
		return key
	}
	known := map[string]*dto.Counter{}
	for _, m := range to.GetMetric() {
		known[labels(m)] = m.GetCounter()
	}
	for _, m := range from.GetMetric() {
		if c := known[labels(m)]; c != nil {
			c.Value = new(c.GetValue() + m.GetCounter().GetValue())
		} else {
			to.Metric = append(to.Metric, m)
		}
	}
}
