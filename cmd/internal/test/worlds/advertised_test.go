package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestCheckNamesAPortThatTheBalancerLacks(t *testing.T) {
	onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
		time.Sleep(5 * time.Second)
		s.Expect("check --json", 0, "can connect to what clients are told for 2 brokers")
		s.ListenerKeys = ", advertised_ports: 9101-9102"
		s.Configure()
		require.NotContains(s, s.Expect("check", 0, `! [^\n]*clients are sent to \[[\d.]+:9102\].*load balancer`), ":9101")
	}, "orders")
}
