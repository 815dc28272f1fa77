package check

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

func TestTheAddressesOfBothClustersAreTried(t *testing.T) {
	old := &checkedCluster{meta: kadm.Metadata{Brokers: kadm.BrokerDetails{{NodeID: 1}}}}
	next := &checkedCluster{meta: kadm.Metadata{Brokers: kadm.BrokerDetails{{NodeID: 1}, {NodeID: 2}, {NodeID: 60}}}}
	l := &config.Listener{Address: "0.0.0.0:9092", AdvertisedHost: "::1", BrokerPorts: config.PortRange{First: 9100, Last: 9109}}
	require.Equal(t, []string{"[::1]:9101", "[::1]:9102"}, advertisedAddresses(l, old, next))
	l.AdvertisedPorts = config.PortRange{First: 30000, Last: 30009}
	require.Equal(t, []string{"[::1]:30001"}, advertisedAddresses(l, old, nil))
	l = &config.Listener{Address: "0.0.0.0:9092", SNI: config.SNI{BrokerHost: "b%d.localhost"}}
	require.Equal(t, []string{"b1.localhost:9092"}, advertisedAddresses(l, old))
	l.SNI.AdvertisedPort = 443
	require.Equal(t, []string{"b1.localhost:443"}, advertisedAddresses(l, old))
}
