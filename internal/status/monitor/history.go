package monitor

import (
	"maps"
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// The charts have a point for every historyStep seconds of the last historySeconds.
const (
	historyStep    = 10
	historySeconds = 3600
)

// Point is one data point in the status page's charts. It holds a mirror's highest throughput, and its highest possible loss in a failover,
// during one interval of historyStep seconds. A figure is -1 if it was unknown throughout the interval.
type Point struct {
	Unix           int64   `json:"t"`
	BytesPerSecond float64 `json:"rate"`
	LossSeconds    float64 `json:"loss"`
}

// history holds the last hour's data points for the status page's charts of throughput and possible loss. It maps a mirror's name to its
// points, oldest first.
type history map[string][]Point

func (h history) add(r *verdict.Result) {
	at := r.At.Unix() / historyStep * historyStep
	for _, m := range r.Mirrors {
		points := slices.DeleteFunc(h[m.Name], func(p Point) bool { return p.Unix <= at-historySeconds || p.Unix > at })
		if len(points) == 0 || points[len(points)-1].Unix != at {
			points = append(points, Point{at, -1, -1})
		}
		p := &points[len(points)-1]
		p.BytesPerSecond = max(p.BytesPerSecond, math.Round(m.BytesPerSecond))
		p.LossSeconds = max(p.LossSeconds, m.LossSeconds)
		h[m.Name] = points
	}
	maps.DeleteFunc(h, func(_ string, points []Point) bool { return points[len(points)-1].Unix <= at-historySeconds })
}
