package check

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func parsePair(t testing.TB, first, second string) *config.Config {
	t.Helper()
	c, err := config.Parse(fmt.Appendf(nil, `
listeners: [{address: "127.0.0.1:19092", broker_ports: 19100-19149}]
clusters: [{name: east, bootstrap: [%q]}, {name: west, bootstrap: [%q]}]
mirrors: [{name: dc1, topics: {include: ["orders.*"]}}]
`, first, second))
	require.NoError(t, err)
	return c
}

// TestStandbyRunbook checks such a file after a failover and after a round trip.
func TestTwoClusters(t *testing.T) {
	run := func(t testing.TB, east, west *kfake.Cluster) []Finding {
		create(t, east, "orders", 1)
		found := Run(t.Context(), parsePair(t, east.ListenAddrs()[0], west.ListenAddrs()[1]))
		for _, f := range found {
			require.NotRegexp(t, `the (source|destination)\b|(source|destination)\.\w`, f.Detail)
		}
		return found
	}
	bubble.Sub(t, "before the first start", func(t *bubble.T) {
		found := run(t, cluster(t, "E"), cluster(t, "W"))
		require.False(t, Failed(found), found)
		for _, name := range []string{"east", "west"} {
			find(t, found, OK, name, "stamp", "comes back as it was written")
			find(t, found, OK, name, "ledger", "may be used")
		}
		find(t, found, OK, "listeners[0]", "addresses", "not tried")
		find(t, found, OK, "dc1", "direction", "cluster east has the clients, and cluster west follows")
	})
	bubble.Sub(t, "one cluster under two addresses", func(t *bubble.T) {
		c := cluster(t, "E")
		find(t, run(t, c, c), Fail, "dc1", "loop", "cluster east and cluster west are the same cluster (E)")
	})
	bubble.Sub(t, "records of another origin", func(t *bubble.T) {
		west := cluster(t, "W")
		create(t, west, "orders", 1)
		find(t, run(t, cluster(t, "E"), west), Fail, "dc1", "destination topics", "another origin")
	})
	bubble.Sub(t, "the first cluster could not follow", func(t *bubble.T) {
		east := cluster(t, "E", kfake.MaxVersions(kversion.V2_7_0()))
		east.ControlKey(int16(kmsg.CreateTopics), func(q kmsg.Request) (kmsg.Response, error, bool) {
			east.KeepControl()
			resp := creation(kerr.InvalidReplicationFactor.Code)(q)
			return resp, nil, resp != nil
		})
		found := run(t, east, cluster(t, "W"))
		find(t, found, Fail, "east", "version", "Kafka 2.8")
		find(t, found, Fail, "east", "ledger", "set clusters[0].ledger_replication_factor")
	})
}

func TestTwoClustersOffline(t *testing.T) {
	c := parsePair(t, "a:1", "b:1")
	c.Clusters[0].TLS = config.TLS{Enabled: true, CAFile: t.TempDir() + "/missing.pem"}
	found := Offline(c)
	find(t, found, Warn, "east", "files", "ca_file: no such file")
	require.Len(t, found, 2)
}
