package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

func TestGroupsThatAreLostAtOnceStay(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		for _, name := range []string{"h", "i", "j"} {
			r.commit(r.a, name, "in", 0, 5, 0)
		}
		r.after(time.Second, 10)
		lose := func(names ...string) {
			_, err := r.a.DeleteGroups(t.Context(), names...)
			require.NoError(t, err)
			r.after(time.Second, 10)
		}
		lose("j")
		at, _ := r.here("j", "in", 0)
		require.EqualValues(t, -1, at, "one deletion follows")
		require.Empty(t, lossnote.Undecided(r, "m", r.clock))

		lose("g", "h", "i")
		require.Equal(t, 3, lossnote.Undecided(r, "m", r.clock)[0].Count)
		r.after(2*lossnote.Window, 10)
		r.restart()
		r.after(time.Second, 10)
		r.after(time.Second, 10)

		r.commit(r.a, "g", "in", 0, 12, 0)
		r.after(time.Second, 12)
		at, _ = r.here("h", "in", 0)
		require.EqualValues(t, 5, at)
	})
}
