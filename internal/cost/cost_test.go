package cost

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEstimate(t *testing.T) {
	f := Figures{
		Steady:     SteadyLoad{MBs: 1, Cores: 0.15, P99Ms: 2},
		CatchUpMBs: 600, MirrorCPU: 0.6, ReadCPU: 0.4, MirrorMB: 60, ReadMB: 121, PartitionMB: 0.05,
	}
	for mbs, want := range map[float64][]string{
		0:    {"0.2 cores", "2.0 ms", "as measured at 1 MB/s"},
		11:   {"0.2 cores", "not measured", "calculated from the cost for each GB"},
		121:  {"0.3 cores", "not measured", "calculated from the cost for each GB"},
		1021: {"1.2 cores", "not measured", "calculated from the cost for each GB, beyond the 600 MB/s reached"},
	} {
		e := f.Estimate(mbs, 2000)
		require.Equal(t, want, []string{e.CPU(), e.Latency(), e.Basis}, mbs)
		require.Equal(t, "290 MB", e.Memory())
	}
}

func TestSize(t *testing.T) {
	for bytes, want := range map[float64]string{0: "0 B", 999: "999 B", 999_600: "1 MB", 1_234_000_000: "1.23 GB"} {
		require.Equal(t, want, Size(bytes))
	}
	require.Equal(t, "8.64 TB", PerDay(100))
}
