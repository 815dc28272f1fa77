// Package cost estimates what one instance needs for a given load. Its figures come from the newest benchmarks:
// `make bench-docs` writes figures.json. docs/reference/cost.md explains the arithmetic.
package cost

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"math"
)

//go:embed figures.json
var figures []byte

// Figures are the benchmark results (medians of throughput, CPU time and memory) from which Lockstep estimates the resources that an
// instance needs.
type Figures struct {
	Machine string `json:"machine"`
	Date    string `json:"date"`
	// Steady was measured at a low rate, at which the cost depends more on the number of requests than on the bytes.
	Steady      SteadyLoad `json:"steady"`
	CatchUpMBs  float64    `json:"catch_up_mb_s"`
	MirrorCPU   float64    `json:"mirror_cpu_s_gb"`
	ReadCPU     float64    `json:"read_cpu_s_gb"`
	MirrorMB    float64    `json:"mirror_rss_mb"`
	ReadMB      float64    `json:"read_rss_mb"`
	PartitionMB float64    `json:"partition_rss_mb"`
}

// SteadyLoad is the result of a benchmark in which records are mirrored at a constant rate and read once through the proxy. It holds the
// rate, the CPU cores used, and the 99th percentile of the latency.
type SteadyLoad struct {
	MBs   float64 `json:"mb_s"`
	Cores float64 `json:"cores"`
	P99Ms float64 `json:"p99_ms"`
}

// Measured returns the benchmark results that are embedded in this binary.
func Measured() Figures {
	var f Figures
	if err := json.Unmarshal(figures, &f); err != nil {
		panic(fmt.Sprintf("figures.json is broken; run make bench-docs: %v", err))
	}
	return f
}

// Estimate is the estimated CPU, memory and latency of one instance under a given load. P99Ms is NaN for a load above the measured rate,
// because latency can't be extrapolated.
type Estimate struct {
	Cores, MemoryMB, P99Ms float64
	Basis                  string // how Cores and P99Ms follow from the measurements
}

// Estimate returns the CPU, memory and latency to expect of one instance. The instance mirrors mbs megabytes a second, while one consumer
// reads the same records through the instance's proxy.
func (f Figures) Estimate(mbs float64, partitions int) Estimate {
	// The memory doesn't depend on mbs, because every mirror sometimes has to catch up at full speed.
	e := Estimate{MemoryMB: f.MirrorMB + f.ReadMB + float64(partitions)*f.PartitionMB}
	// f.Steady is a benchmark at a low, constant rate, where the CPU cost depends mostly on the number of requests. At higher rates,
	// batches get larger while the number of requests stays the same. So the extra traffic adds only a cost for each byte, which is taken
	// from the benchmarks at full speed.
	e.Cores = f.Steady.Cores
	e.P99Ms = f.Steady.P99Ms
	e.Basis = fmt.Sprintf("as measured at %.0f MB/s", f.Steady.MBs)
	if mbs > f.Steady.MBs {
		e.Cores = e.Cores + (mbs-f.Steady.MBs)/1000*(f.MirrorCPU+f.ReadCPU)
		e.P99Ms = math.NaN()
		e.Basis = "calculated from the cost for each GB"
	}
	if mbs > f.CatchUpMBs {
		e.Basis += fmt.Sprintf(", beyond the %.0f MB/s reached", f.CatchUpMBs)
	}
	return e
}

// CPU formats the cores, rounded up.
func (e Estimate) CPU() string { return fmt.Sprintf("%.1f cores", math.Ceil(e.Cores*10)/10) }

// Memory formats the memory, rounded up.
func (e Estimate) Memory() string { return Size(math.Ceil(e.MemoryMB/10) * 10e6) }

// Latency formats the time within which 99 % of the records are readable on the destination.
func (e Estimate) Latency() string {
	if math.IsNaN(e.P99Ms) {
		return "not measured"
	}
	return fmt.Sprintf("%.1f ms", e.P99Ms)
}

// PerDay formats the amount of data that a rate in MB/s transfers in a day.
func PerDay(mbs float64) string { return Size(mbs * 1e6 * 24 * 60 * 60) }

// Size formats bytes with three digits and a decimal unit.
func Size(bytes float64) string {
	units := []string{"B", "kB", "MB", "GB", "TB", "PB"}
	for bytes >= 999.5 && len(units) > 1 {
		bytes, units = bytes/1000, units[1:]
	}
	return fmt.Sprintf("%.3g %s", bytes, units[0])
}
