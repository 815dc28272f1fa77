package await

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestForEndsWithSuccessTheLimitOrAHopelessError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, gone := Poll{Every: 2 * time.Second, Limit: 9 * time.Second}, errors.New("gone")
		// third returns a check that fails, except that its third look finds last.
		third := func(last error) func(context.Context) error {
			looks := 0
			return func(context.Context) error {
				looks++
				if looks == 3 {
					return last
				}
				return fmt.Errorf("look %d", looks)
			}
		}
		require.NoError(t, p.For(t.Context(), third(nil)))
		require.ErrorIs(t, p.For(t.Context(), third(Permanent(gone))), gone)
		err := p.For(t.Context(), third(gone))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "look 5")
	})
}

type watched struct {
	testing.TB
	failure string
}

func (w *watched) Fatalf(format string, args ...any) { w.failure = fmt.Sprintf(format, args...) }

func TestEventuallyFailsTheTest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, p := &watched{TB: t}, Poll{Every: time.Second, Limit: time.Minute}
		p.Eventually(w, "at once", func() bool { return true })
		require.Empty(t, w.failure)
		p.Eventually(w, "the copy is whole", func() bool { return false })
		require.Contains(t, w.failure, "the copy is whole")
	})
}
