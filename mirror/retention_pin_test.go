package mirror

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
)

// empty deletes the one record of t-0 at the destination's brokers, as retention would.
func (r *lifeRig) empty() {
	var all kadm.Offsets
	all.AddOffset("t", 0, 1, -1)
	deleted, err := r.here.DeleteRecords(r.t.Context(), all)
	require.NoError(r.t, err)
	require.NoError(r.t, deleted.Error())
}

// startBehindHole returns the start that the proxy would show if the next record had the offset 500.
func (r *lifeRig) startBehindHole(physical int64) int64 {
	rec := r.view.Partition("t", 0).Record
	trim, err := trimnote.Subject.Get(r.view, rec.Key())
	require.NoError(r.t, err)
	return trim.Start(rec, physical, 500)
}

func TestEmptiedLogKeepsItsStart(t *testing.T) {
	t.Parallel()
	t.Run("while it is mirrored", func(t *testing.T) {
		bubble.Test(t, func(t *bubble.T) {
			r := newLifeRig(t, 1, 0)
			r.empty()
			r.until("the start is pinned", func() bool { return r.startBehindHole(1) == 1 })
			require.EqualValues(t, 500, r.startBehindHole(2), "retention has gone on")
			require.Len(t, trimnote.Subject.All(r.view), 1, "logs that never had a record need no note")
		})
	})
	t.Run("when it is mirrored again", func(t *testing.T) {
		bubble.Test(t, func(t *bubble.T) {
			r := newLifeRig(t, 1, 0)
			r.failOver()
			r.empty()
			r.command(3, epoch.StateMirroring)
			r.are(3, epoch.StateMirroring)
			require.EqualValues(t, 1, r.startBehindHole(1))
		})
	})
}
