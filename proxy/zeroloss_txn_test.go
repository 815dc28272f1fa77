package proxy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Without KIP-890, a producer's next transaction has the same id and epoch.
func TestALateEndTxnEndsOnlyTheTransactionThatItCameFor(t *testing.T) {
	past := time.Now().Add(-time.Second)
	r := &recording{due: time.Now().Add(time.Hour)}
	require.True(t, r.isAbout(1000))
	r.due = past
	require.False(t, r.isAbout(2000))
	require.True(t, r.late())
	require.True(t, r.isAbout(1000))
	require.False(t, r.late())
	require.False(t, (&recording{due: past}).isAbout(1000), "the first answer came too late to tell")
}
