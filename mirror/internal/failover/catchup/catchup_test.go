package catchup

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const never = -1

// Each case gives a partition's sight at every tenth of a second, and the tenth at which it stops.
func TestWhenToStop(t *testing.T) {
	start := time.Unix(1_700_000_000, 0)
	at := func(position, end int64) Observation {
		return Observation{Mine: true, Agreed: true, Position: position, End: end}
	}
	for _, c := range []struct {
		name  string
		sight func(i int64) Observation
		stops int64
		want  Progress
	}{
		{"idle", func(int64) Observation { return at(5, 5) }, 0, Progress{}},
		{"written to a moment ago", func(int64) Observation {
			return Observation{Mine: true, Agreed: true, Appended: start.Add(-300 * time.Millisecond)}
		}, 7, Progress{}},
		{"far behind", func(i int64) Observation { return at(i, 900) }, 900, Progress{}},
		{"the writer ends in time", func(i int64) Observation { return at(min(i, 21), min(i+1, 21)) }, 30, Progress{}},
		{"the writer ends while the mirror is behind", func(i int64) Observation { return at(i, min(10+50*i, 500)) }, 500, Progress{}},
		{"the writer goes on", func(i int64) Observation { return at(10*i, 10*i+10) }, 52, Progress{Behind: 10, Rate: 100}},
		{"the writer is faster than the mirror", func(i int64) Observation { return at(i, 2*i+10) }, 130, Progress{Behind: 140, Rate: 20}},
		{
			"the logs are compared first", func(i int64) Observation {
				return Observation{Mine: true, Agreed: i >= 40, Position: 9, End: 5}
			}, 40, Progress{},
		},
		{"stuck", func(int64) Observation { return at(1, 5) }, 300, Progress{Behind: 4, GaveUp: "it made no progress for 30s"}},
		{
			"failed", func(int64) Observation {
				return Observation{Mine: true, Failed: true, LastError: "x"}
			}, 30, Progress{GaveUp: "it was FAILED: x"},
		},
		{
			"hopeless", func(int64) Observation {
				return Observation{Mine: true, End: -1, PermanentError: "gone"}
			}, 0, Progress{GaveUp: "gone"},
		},
		{
			"the destination is away", func(int64) Observation {
				return Observation{Mine: true, End: 5, Excused: true}
			}, never, Progress{Behind: 5},
		},
		{"another instance's", func(int64) Observation { return Observation{End: 5} }, 0, Progress{}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var p Tracker[string]
			stops := int64(never)
			for i := int64(0); i < 2000 && stops == never; i++ {
				if p.Round(start.Add(time.Duration(i)*time.Second/10), map[string]Observation{"it": c.sight(i), "idle": at(3, 3)}) {
					stops = i
				}
			}
			require.Equal(t, c.stops, stops)
			require.Equal(t, c.want, p.Progress("it"))
			require.Zero(t, p.Progress("idle"))
		})
	}
}
