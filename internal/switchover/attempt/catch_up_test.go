package attempt

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

func TestAnAbortWithdrawsThePeersAssurance(t *testing.T) {
	t.Parallel()
	const aborted = "Aborted, so the records are missing: t."
	for answer, want := range map[string]string{
		`{"data": "All is here. Nothing is missing.", "facts": "All is here."}`: "All is here. " + aborted,
		`{"data": "An earlier release. Nothing is missing."}`:                   aborted,
	} {
		var got failoverResult
		require.NoError(t, json.Unmarshal([]byte(answer), &got))
		txnHandover{aborted: []string{"t"}}.addTo(&got)
		require.Equal(t, want, got.Data)
	}
}

func TestW34ANoteWithoutItsCheckpointProvesNothing(t *testing.T) {
	p := &ledger.Partition{
		Topic: testTopic, Record: &ledger.PartitionState{State: epoch.StateMirroring}, Checkpoint: &ledger.Checkpoint{Position: 6},
		Command: &ledger.Command{Seq: 1, Desired: epoch.StateStopped, By: ledger.PreparedOrigin(2, false)},
	}
	a := &switchFailover{
		finalEnds:    ends.Snapshot{Of: map[partkey.Key]*ends.End{keyOf(p): {Log: 7}}},
		ownerReports: completenote.Reports{{LedgerPartitions: []int32{p.LedgerPartition}}},
	}
	a.st.Seq = 2
	require.False(t, a.isComplete(p))
	p.Checkpoint.Position = 7
	require.True(t, a.isComplete(p))
	a.ownerReports[0].Except = map[string][]int32{testTopic: {0}}
	require.False(t, a.isComplete(p))
}
