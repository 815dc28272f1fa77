package ctxsync

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAWaitEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var turn Lock
		require.NoError(t, turn.Acquire(t.Context()))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		require.ErrorIs(t, turn.Acquire(ctx), context.DeadlineExceeded)
		turn.Release()
		require.NoError(t, turn.Acquire(ctx), "a free turn needs no wait")
	})
}

func TestOneQuestionServesAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var once Once[int]
		asked, refused := 0, errors.New("refused")
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				got, err := once.Get(t.Context(), func() (int, error) { asked++; time.Sleep(time.Minute); return 7, refused })
				assert.Equal(t, 7, got)
				assert.ErrorIs(t, err, refused)
			})
		}
		wg.Wait()
		require.Equal(t, 1, asked)
	})
}
