package check

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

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

// No copy exists yet, so only the brokers' defaults can tell.
func TestTheStandbysDefaultsAreNamedBeforeTheFirstCopy(t *testing.T) {
	const unclean, alone = "may be elected for", "one broker may confirm records alone for"
	for name, c := range map[string]struct {
		brokers          int
		defaults, source map[string]string
		topic            string
		level            Level
		says             string
	}{
		"unclean elections": {
			1,
			map[string]string{"unclean.leader.election.enable": "true"},
			nil,
			"orders", Fail, unclean + " [orders], as the brokers' default",
		},
		"those, and no topic yet": {
			1, map[string]string{"unclean.leader.election.enable": "true"}, nil, "later", Warn, unclean + " any new topic",
		},
		"one of three":           {3, nil, nil, "orders", Warn, alone + " [orders]"},
		"that, and no topic yet": {3, nil, nil, "later", Warn, alone + " new topics"},
		"the topic's own 1 is copied": {
			3, map[string]string{"min.insync.replicas": "2"}, map[string]string{"min.insync.replicas": "1"}, "orders", Warn, alone,
		},
		"the topic's own 2 is copied":  {3, nil, map[string]string{"min.insync.replicas": "2"}, "orders", OK, ""},
		"two of three":                 {3, map[string]string{"min.insync.replicas": "2"}, nil, "orders", OK, ""},
		"one broker has nobody to ask": {1, nil, nil, "orders", OK, ""},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			east := cluster(t, "E", kfake.NumBrokers(3))
			west := cluster(t, "W", kfake.NumBrokers(c.brokers), kfake.BrokerConfigs(c.defaults))
			require.NoError(t, east.CreateTopic("orders", 1, c.source))
			conf := parsePair(t, east.ListenAddrs()[0], west.ListenAddrs()[0])
			conf.Mirrors[0].ZeroLoss.Topics = []string{c.topic}
			found := Run(t.Context(), conf)
			if c.level != OK {
				find(t, found, c.level, "west", "zero_loss", c.says)
				return
			}
			for _, f := range found {
				require.False(t, f.Where == "west" && f.What == "zero_loss", f.Detail)
			}
		})
	}
}
