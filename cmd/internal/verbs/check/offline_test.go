package check

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

func TestOfflineFindsSharedPortsAndCommas(t *testing.T) {
	offline := func(topic, health string) []Finding {
		c, err := config.Parse(fmt.Appendf(nil, `listeners: [{address: "127.0.0.1:9092", broker_ports: 9100-9109}]
clusters: [{name: a, bootstrap: "127.0.0.1:1"}, {name: b, bootstrap: "127.0.0.1:2"}]
mirrors: [{name: m, topics: {include: [%q]}}]
admin: {address: "127.0.0.1:9644", health_address: %q}
`, topic, health))
		require.NoError(t, err)
		return Offline(c)
	}
	require.Len(t, offline("t{1,3}[^,]", "127.0.0.2:9644"), 1)
	find(t, offline("orders,payments", ""), Warn, "m", "topics", "has a comma")
	for health, other := range map[string]string{
		"0.0.0.0:9644":   "admin.address",
		":9092":          "listeners[0].address",
		"127.0.0.1:9109": "listeners[0].broker_ports",
	} {
		find(t, offline("t", health), Fail, "file", "admin.health_address", other+" has port")
	}
}
