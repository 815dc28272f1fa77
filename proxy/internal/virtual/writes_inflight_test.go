package virtual

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWritesDrain(t *testing.T) {
	var w inflightWrites
	require.NoError(t, w.drain(t.Context()))
	first, second := w.begin(), w.begin()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, w.drain(ended), context.Canceled)
	later := w.begin()
	first()
	first() // no-op
	require.Error(t, w.drain(ended))
	done := make(chan error, 2)
	for range 2 {
		go func() { done <- w.drain(t.Context()) }()
	}
	second()
	later()
	require.NoError(t, <-done)
	require.NoError(t, <-done)
	after := w.begin() // began after the drains
	require.Len(t, w.groups, 1)
	after()
	require.NoError(t, w.drain(t.Context()))
}
