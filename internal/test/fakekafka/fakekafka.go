// Package fakekafka starts kfake's clusters and their clients, and ends them with the test. They are on the network of
// the test's context: in memory for a test in a bubble, and else the operating system's.
package fakekafka

import (
	"context"
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// Start starts a cluster.
func Start(t testing.TB, opts ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	c, err := kfake.NewCluster(append([]kfake.Opt{kfake.ListenFn(network.Of(t.Context()).Listen)}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// WithoutAuthorizer lets a cluster say that it checks no rights. kfake lists ACLs although it enforces none, so each of its clients
// would pass for a super user, whose rights no check can prove.
func WithoutAuthorizer(c *kfake.Cluster) *kfake.Cluster {
	c.ControlKey(kmsg.DescribeACLs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		return &kmsg.DescribeACLsResponse{Version: q.GetVersion(), ErrorCode: kerr.SecurityDisabled.Code}, nil, true
	})
	return c
}

// Options returns what a client needs to reach some brokers, followed by more.
func Options(t testing.TB, bootstrap []string, more ...kgo.Opt) []kgo.Opt {
	return slices.Concat([]kgo.Opt{kgo.SeedBrokers(bootstrap...), kgo.Dialer(Dial(t))}, more)
}

// Dial returns the dialer of the test's network.
func Dial(t testing.TB) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return network.Of(t.Context()).DialContext
}

// Client returns a client of a cluster.
func Client(t testing.TB, c *kfake.Cluster, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	return ClientAt(t, c.ListenAddrs(), opts...)
}

// ClientAt returns a client of whatever listens at some addresses.
func ClientAt(t testing.TB, bootstrap []string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(Options(t, bootstrap, opts...)...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}
