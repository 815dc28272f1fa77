package app

import (
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// gather returns the metrics of the process, and the metrics of the mirrors in the direction that is currently copying.
func (a *app) gather() ([]*dto.MetricFamily, error) {
	h := a.standbyPart("")
	if len(a.parts) == 1 {
		return prometheus.Gatherers{a.reg, h.reg, h.mirrors}.Gather()
	}
	both := mergedGatherer{
		[2]prometheus.Gatherer{a.parts[0].mirrors, a.parts[1].mirrors},
		func(wave string) int { return a.standbyPart(wave).index },
	}
	return prometheus.Gatherers{a.reg, h.reg, both}.Gather()
}

// mergedGatherer is a Prometheus gatherer that merges the metrics of the mirrors in both directions between two clusters. The directions
// change roles at each switch, and the merge keeps the metrics continuous.
type mergedGatherer struct {
	gatherers [2]prometheus.Gatherer
	// standbyIndex returns the index of the cluster into which a mirror or a wave is currently copied. On the other cluster, the partitions
	// are STOPPED and have no lag.
	standbyIndex func(wave string) int
}

// isPostFailoverMetric reports whether a metric counts records or group offsets that a failover has not copied. Such a metric is about the
// earlier direction of mirroring, which the failover has ended. All other gauges are about the current direction.
func isPostFailoverMetric(f *dto.MetricFamily) bool {
	return f.GetName() == "lockstep_mirror_late_records" || f.GetName() == "lockstep_groups_owed"
}

// Gather merges the metrics of the two directions of mirroring. It takes each gauge from the direction that is copying now, except for the
// gauges about what a failover has left behind. It sums each counter over both directions. A counter would otherwise jump at a switch, and
// alerts would mistake old events for new ones.
func (b mergedGatherer) Gather() (all []*dto.MetricFamily, err error) {
	// Each wave's standby is looked up only once, so that a switch during the scrape can't make both directions report the same series.
	standby := map[string]int{}
	copies := func(part int, m *dto.Metric) bool {
		wave := waveLabel(m)
		if _, ok := standby[wave]; !ok {
			standby[wave] = b.standbyIndex(wave)
		}
		return standby[wave] == part
	}
	for part, g := range b.gatherers {
		families, failed := g.Gather()
		err = errors.Join(err, failed)
		for _, f := range families {
			counter := f.GetType() == dto.MetricType_COUNTER
			if !counter {
				f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool { return copies(part, m) == isPostFailoverMetric(f) })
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
