package estate

import (
	"context"
	"io"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// Series returns the random runs of this package as a series of histories. Each history has a single step with a seed, such as ": estate
// 17". main runs a lockstep command. ESTATE_COUNT, ESTATE_SEED and ESTATE_HISTORY control `make test-estates`, as the matching SIM_
// variables do in package sim.
func Series(main func(ctx context.Context, args []string, stdout, stderr io.Writer) int) plot.Series {
	return plot.Series{
		Prefix:   "ESTATE_",
		Target:   "test-estates",
		Grammar:  plot.Grammar{Verbs: map[string]string{"estate": "SEED"}},
		Parallel: 2,
		Virtual:  true,
		Generate: func(seed uint64) plot.History { return plot.History{Steps: []plot.Step{plot.NewStep("estate", seed)}} },
		Play: func(t *testing.T, h plot.History, _ string) (o plot.Outcome) {
			require.Len(t, h.Steps, 1)
			seed, err := strconv.ParseUint(h.Steps[0].Args[0], 10, 64)
			require.NoError(t, err)
			world.Run(t, world.Options{Main: main, Label: h.String()}, func(w *world.World) {
				play(w, seed)
				o.Trace = w.Net.Trace()
			})
			return o
		},
	}
}
