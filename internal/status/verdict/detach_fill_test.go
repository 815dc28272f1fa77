package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Four partitions are filled one after the other, at a million offsets a second.
func TestAFillShowsItsTimeToGo(t *testing.T) {
	const each, rate = 100_000_000, 1_000_000
	var w FillMeter
	began := time.Unix(1e9, 0)
	cause := func(second, filled int64) string {
		c := &LedgerCounts{Name: "m"}
		for n := range int32(4) {
			r := &ledger.PartitionState{State: epoch.StateLogAlignment}
			note := &ledger.Fill{Target: each, Reached: min(max(filled*rate-int64(n)*each, 0), each)}
			if note.Reached == each { // the last note is older than the fill's end
				r.State = epoch.StateMirroring
				r.Log.Spans = []epoch.Span{{PStart: each, VStart: each, PEnd: -1}}
				note.Reached = each / 2
			}
			c.Count(PartitionFacts{Partition: &ledger.Partition{Topic: "t", Partition: n, Record: r, Log: &r.Log}, Fill: note})
		}
		w.MeasurePace(c, began.Add(time.Duration(second)*time.Second))
		return c.findings()[0].Cause
	}
	require.Contains(t, cause(0, 0), "0% done, 400000000 offsets to go; how long that takes is not known yet")
	for second := int64(5); second < 200; second += 5 {
		cause(second, second)
	}
	require.Contains(t, cause(200, 200), "50% done, 200000000 offsets to go; that takes about 200 s")
	require.Contains(t, cause(230, 200), "not known", "it stands still")
}
