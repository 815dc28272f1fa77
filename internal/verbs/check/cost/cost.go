// Package cost estimates what one instance needs for a given load. Its figures come from the newest benchmarks:
// `make bench-docs` writes figures.json. docs/reference/cost.md explains the arithmetic.
package cost

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"math"
	"slices"
)

//go:embed figures.json
var figures []byte

// Figures are the medians that an estimate is made from.
type Figures struct {
	Machine     string  `json:"machine"`
	Date        string  `json:"date"`
	Steady      []Point `json:"steady"` // by rising rate
	CatchUpMBs  float64 `json:"catch_up_mb_s"`
	MirrorCPU   float64 `json:"mirror_cpu_s_gb"`
	ReadCPU     float64 `json:"read_cpu_s_gb"`
	MirrorMB    float64 `json:"mirror_rss_mb"`
	ReadMB      float64 `json:"read_rss_mb"`
	PartitionMB float64 `json:"partition_rss_mb"`
}

// Point is a measured steady flow that is mirrored and read once through the proxy.
type Point struct {
	MBs   float64 `json:"mb_s"`
	Cores float64 `json:"cores"`
	P99Ms float64 `json:"p99_ms"`
}

// Measured returns the figures that this binary was built with.
func Measured() Figures {
	var f Figures
	if err := json.Unmarshal(figures, &f); err != nil {
		panic(fmt.Sprintf("figures.json is broken; run make bench-docs: %v", err))
	}
	return f
}

// Estimate is what one instance needs. P99Ms is NaN above the measured rates, because latency can't be extrapolated.
type Estimate struct {
	Cores, MemoryMB, P99Ms float64
	Basis                  string // how Cores and P99Ms follow from the measurements
}

// Estimate assumes that the instance mirrors mbs megabytes a second, and that one consumer reads them through it.
func (f Figures) Estimate(mbs float64, partitions int) Estimate {
	// The rate doesn't matter for memory, because every mirror has to catch up at full speed at times.
	e := Estimate{MemoryMB: f.MirrorMB + f.ReadMB + float64(partitions)*f.PartitionMB}
	near := slices.IndexFunc(f.Steady, func(p Point) bool { return math.Abs(p.MBs-mbs) <= p.MBs/20 })
	switch above := slices.IndexFunc(f.Steady, func(p Point) bool { return p.MBs > mbs }); {
	case near >= 0:
		e.Cores, e.P99Ms, e.Basis = f.Steady[near].Cores, f.Steady[near].P99Ms, "measured"
	case above == 0:
		e.Cores, e.P99Ms, e.Basis = f.Steady[0].Cores, f.Steady[0].P99Ms, fmt.Sprintf("as measured at %.0f MB/s", f.Steady[0].MBs)
	case above > 0:
		a, b := f.Steady[above-1], f.Steady[above]
		share := (mbs - a.MBs) / (b.MBs - a.MBs)
		e.Cores, e.P99Ms, e.Basis = a.Cores+share*(b.Cores-a.Cores), a.P99Ms+share*(b.P99Ms-a.P99Ms), "interpolated"
	default:
		last := f.Steady[len(f.Steady)-1]
		e.Cores, e.P99Ms, e.Basis = last.Cores+(mbs-last.MBs)/1000*(f.MirrorCPU+f.ReadCPU), math.NaN(), "extrapolated"
		if mbs > f.CatchUpMBs {
			e.Basis += fmt.Sprintf(" beyond the %.0f MB/s reached", f.CatchUpMBs)
		}
	}
	return e
}

// CPU formats the cores, rounded up.
func (e Estimate) CPU() string { return fmt.Sprintf("%.1f cores", math.Ceil(e.Cores*10)/10) }

// Memory formats the memory, rounded up.
func (e Estimate) Memory() string { return Size(math.Ceil(e.MemoryMB/10) * 10e6) }

// Latency formats the time within which 99 % of the records are readable on the mirror.
func (e Estimate) Latency() string {
	if math.IsNaN(e.P99Ms) {
		return "not measured"
	}
	return fmt.Sprintf("%.1f ms", e.P99Ms)
}

// PerDay formats what a rate in MB/s adds up to in a day.
func PerDay(mbs float64) string { return Size(mbs * 1e6 * 24 * 60 * 60) }

// Size formats bytes with three digits and a decimal unit.
func Size(bytes float64) string {
	units := []string{"B", "kB", "MB", "GB", "TB", "PB"}
	for bytes >= 999.5 && len(units) > 1 {
		bytes, units = bytes/1000, units[1:]
	}
	return fmt.Sprintf("%.3g %s", bytes, units[0])
}
