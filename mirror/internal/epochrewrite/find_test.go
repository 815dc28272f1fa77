package epochrewrite

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// landed is a batch of two records in the destination's log.
type landed struct {
	v      int64 // -1 for another writer's
	hole   uint8
	pEpoch int32
	older  bool // it is of an earlier generation
}

func TestH31OnlyWhatProvablyContinuesIsKept(t *testing.T) {
	// The visible log ends at v10 and p10, under the leader epoch 1.
	l := &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Mirrored, Gen: 3, PEpoch: 1, PEnd: -1}}}
	const more = epoch.HoleMore
	for name, x := range map[string]struct {
		log       []landed
		confirmed []ackedEnd
		want      int64
	}{
		"two epochs, and a hole": {log: []landed{{v: 10, pEpoch: 2}, {v: 15, hole: 3, pEpoch: 3}}, want: 14},
		"past other batches": {
			log:  []landed{{v: -1, pEpoch: 2}, {v: 10, pEpoch: 2, older: true}, {v: 8, pEpoch: 2}, {v: 10, pEpoch: 2}},
			want: 18,
		},
		"the predecessor is lost":           {log: []landed{{v: 12, pEpoch: 2}, {v: 14, pEpoch: 2}}},
		"the second leader has lost one":    {log: []landed{{v: 10, pEpoch: 2}, {v: 14, pEpoch: 3}, {v: 16, pEpoch: 3}}, want: 12},
		"a disowned batch of the old epoch": {log: []landed{{v: 10, pEpoch: 1}, {v: 12, pEpoch: 2}}},
		"a large hole under one leader":     {log: []landed{{v: 10, pEpoch: 2}, {v: 900, hole: more, pEpoch: 2}}, want: 14},
		"a large hole may hide a loss": {
			log:       []landed{{v: 900, hole: more, pEpoch: 2}, {v: 902, pEpoch: 2}},
			confirmed: []ackedEnd{{12, 700}},
		},
		"unless a later batch is confirmed": {
			log:       []landed{{v: 900, hole: more, pEpoch: 2}, {v: 902, pEpoch: 2}, {v: 904, pEpoch: 2}},
			confirmed: []ackedEnd{{14, 904}},
			want:      16,
		},
		"another writer may have refilled": {
			log:       []landed{{v: -1, pEpoch: 2}, {v: 900, hole: more, pEpoch: 2}},
			confirmed: []ackedEnd{{14, 902}},
		},
	} {
		r := newSequence(l, &epoch.Recovered{Position: 10, ChainEnd: 10, LivePEnd: 10}, x.confirmed)
		for i, b := range x.log {
			raw := batchtest.Batch{N: 2}.Bytes()
			stamp := protocol.Stamp{V: b.v, Hole: b.hole, Gen: 3}
			if b.v >= 0 {
				if b.older {
					stamp.Gen--
				}
				require.NoError(t, raw.WriteStamp(stamp))
			}
			raw.SetBase(10+2*int64(i), b.pEpoch)
			r.accept(raw)
		}
		require.Equal(t, x.want, r.provenEnd, name)
	}
}

func TestAnEmptySpanNeedsTheRecordsBeforeIt(t *testing.T) {
	l := &epoch.Log{Spans: []epoch.Span{
		{Kind: epoch.Mirrored, Gen: 1, PEnd: 8},
		{Kind: epoch.Mirrored, Gen: 2, VStart: 9, PStart: 10, PEnd: 10},
		{Kind: epoch.Mirrored, Gen: 3, VStart: 11, PStart: 12, PEnd: -1},
	}}
	require.NotNil(t, newSequence(l, &epoch.Recovered{Position: 8, LivePEnd: 8}, nil), "only markers lie in between")
	require.Nil(t, newSequence(l, &epoch.Recovered{Position: 6, LivePEnd: 6}, nil), "a batch is lost (F9)")
}
