//go:build long

//test:part rest

package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/bench/scenario"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// A broker that dies in the middle ends the run at once, also a peer's wait
// that knows nothing of it, with the broker's last log lines. What was found
// until then stays.
func TestBrokerDiesInTheMiddle(t *testing.T) {
	c := testkafka.Start(t, testkafka.Options{Name: "source"})
	l := &lab.Lab{Source: c, Dest: c}
	s, err := dying(t, &suite{broken: l.Broken, ended: l.Ended()}, func() {
		if err := c.Kill(1); err != nil {
			t.Error(err)
		}
	}, func(first scenario.Run, die func(context.Context)) []scenario.Run {
		return []scenario.Run{first, {Peer: "waiting", Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			die(ctx)
			return nil, context.Cause(ctx)
		}}, first}
	})
	require.ErrorContains(t, err, "Title, waiting: a broker died; without it nothing can be measured")
	require.ErrorContains(t, err, "source node 1, last log lines:")
	require.Len(t, s.Samples, 1)
	require.Equal(t, []string{"waiting: a broker died"}, s.LeftOut)
}
