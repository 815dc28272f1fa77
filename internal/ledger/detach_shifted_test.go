package ledger

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

func TestShifted(t *testing.T) {
	span := func(gen int16, v, p int64) epoch.Span {
		return epoch.Span{Kind: epoch.Mirrored, Gen: gen, VStart: v, PStart: p}
	}
	first := span(1, 100, 100)
	for name, x := range map[string]struct {
		fill        *Fill
		spans       []epoch.Span
		position, p int64 // of the checkpoint
		want        bool
	}{
		"the same offsets":               {&Fill{}, []epoch.Span{first, span(2, 150, 150)}, 200, 200, false},
		"a repeated batch":               {&Fill{}, []epoch.Span{first, span(2, 150, 153)}, 200, 203, true},
		"another writer":                 {&Fill{}, []epoch.Span{first}, 200, 201, true},
		"a cut without a record since":   {&Fill{}, []epoch.Span{first, span(2, 150, 160)}, 150, 150, true},
		"a shift that a hole takes back": {&Fill{}, []epoch.Span{first, span(2, 150, 151)}, 200, 200, true},
		"a hole without room":            {&Fill{}, []epoch.Span{first}, 200, 199, false},
		"room for holes":                 {&Fill{Room: 1000}, []epoch.Span{span(1, 100, 1200)}, 200, 1300, false},
		"no fill":                        {nil, []epoch.Span{span(1, 0, 5)}, 200, 205, false},
		"a fill that is under way":       {&Fill{}, nil, 0, 0, false},
	} {
		r := &PartitionState{Log: epoch.Log{Spans: x.spans}}
		p := &Partition{Record: r, Log: &r.Log, Checkpoint: &Checkpoint{Under: int16(len(x.spans)), Position: x.position, P: x.p}}
		require.Equal(t, x.want, x.fill.Shifted(p), name)
	}
}
