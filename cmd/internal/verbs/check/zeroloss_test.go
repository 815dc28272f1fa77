package check

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestWhatWouldBreakZeroLoss(t *testing.T) {
	bubble.Sub(t, "an unclean election and an idle expression", func(t *bubble.T) {
		east, west := cluster(t, "E"), cluster(t, "W")
		create(t, east, "orders", 1)
		require.NoError(t, east.CreateTopic("orders-2", 1, map[string]string{"unclean.leader.election.enable": "true"}))
		c := parsePair(t, east.ListenAddrs()[0], west.ListenAddrs()[0])
		for _, f := range Run(t.Context(), c) {
			require.NotEqual(t, "zero_loss", f.What)
		}
		c.Mirrors[0].ZeroLoss.Topics = []string{"orders.*", "payments"}
		found := Run(t.Context(), c)
		find(t, found, OK, "dc1", "zero_loss", "it covers 2 topics")
		find(t, found, Warn, "dc1", "zero_loss", `"payments" matches no mirrored topic`)
		find(t, found, Fail, "east", "zero_loss", "orders-2")
		c.Mirrors[0].ZeroLoss.Topics, c.Mirrors[0].ZeroLoss.Transactions = nil, true
		found = Run(t.Context(), c)
		find(t, found, OK, "dc1", "zero_loss", "it keeps each transaction whole")
		find(t, found, Fail, "east", "zero_loss", "orders-2")
	})
}
