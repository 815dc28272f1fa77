package diverged

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// failedBack has hidden the record at offset 1, and the other side has written two more.
func failedBack(t *testing.T, compacted bool) *world {
	w := newWorld(t, compacted, true)
	w.write("first")
	w.write("cut")
	w.failback(1)
	w.write("a")
	w.write("b")
	return w
}

func TestARebuildsRecordsHaveNotDiverged(t *testing.T) {
	w := failedBack(t, true)
	w.book.Shadow.Target = 4 // a pipeline writes beyond the truncation point before the logs are swapped
	w.mirror(3)
	require.NotNil(t, w.book.Shadow)
	require.Equal(t, []string{"1(0)"}, w.places())
}

func TestRecordsOfAReservedGenerationHaveNotDiverged(t *testing.T) {
	w := failedBack(t, false)
	w.mirror(1)
	shown := *w.book.Log
	w.cutTo(w.position)
	w.mirror(1)
	shown.LastGen = w.book.Log.LastGen
	w.book.Log = &shown
	require.Equal(t, []string{"1(0)"}, w.places())
}

func TestTheLedgerChangesWhileTheLogIsRead(t *testing.T) {
	for name, change := range map[string]func(w *world){
		"a rebuild":   func(w *world) { w.cutTo(w.position); w.rebuild(); w.mirror(4) },
		"a take-over": func(w *world) { w.cutTo(w.position); w.mirror(4) },
		"a failover":  func(w *world) { w.failover(false); w.write("c") },
	} {
		t.Run(name, func(t *testing.T) {
			w := failedBack(t, true)
			w.mirror(2)
			old := w.record()
			change(w)
			f, err := scanUntilStable(old, func(r *ledger.PartitionState) (*scanResult, error) {
				return newScan(r, w.stops, true).run(t.Context(), &w.phys)
			}, func() (*ledger.PartitionState, error) { return w.record(), nil })
			require.NoError(t, err)
			var keys []string
			require.NoError(t, f.each(t.Context(), &w.phys, func(r Record) error { keys = append(keys, string(r.Key)); return nil }))
			require.Equal(t, []string{"cut"}, keys)
		})
	}
}
