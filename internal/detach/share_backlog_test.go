package detach

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestAShareGroupWithMirroredRecordsLeftIsNamed(t *testing.T) {
	warnings := func(start, mirrored int64) []string {
		log := &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Mirrored}, {Kind: epoch.Native, VStart: mirrored, PStart: mirrored + 1}}}
		g := group{starts: map[int32]kadm.Offset{0: {At: start}}}
		g.Group = "jobs"
		r := &Report{groups: []group{g, {}}}
		r.warnOfMergedBacklogs([]*ledger.Partition{{Log: log}})
		return r.Warnings
	}
	require.Len(t, warnings(10, 6000), 1)
	require.Regexp(t, `"jobs".*record_limit`, warnings(10, 6000)[0])
	require.Empty(t, warnings(6001, 6000), "its backlog was written after the failover")
	require.Empty(t, warnings(0, 0), "nothing was mirrored")
}
