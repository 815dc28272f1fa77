package proxy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Without KIP-890, a producer's next transaction has the same id and epoch.
func TestALateEndTxnEndsOnlyTheTransactionThatItCameFor(t *testing.T) {
	past := time.Now().Add(-time.Second)
	r := &journalledRequest{due: time.Now().Add(time.Hour)}
	require.True(t, r.matchesTxn(1000))
	r.due = past
	require.False(t, r.matchesTxn(2000))
	require.True(t, r.late())
	require.True(t, r.matchesTxn(1000))
	require.False(t, r.late())
	require.False(t, (&journalledRequest{due: past}).matchesTxn(1000), "the first answer came too late to tell")
}
