// Package fakekafka starts kfake clusters and their clients, and closes them when the test ends. They use the network of the test's
// context: the simulated network if the test runs in a bubble, and otherwise the operating system's network.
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

// WithoutAuthorizer makes a cluster respond to DescribeACLs with SECURITY_DISABLED. By default, kfake lists ACLs although it enforces none.
// Each client would then look like a super user, and no check can verify a super user's rights.
func WithoutAuthorizer(c *kfake.Cluster) *kfake.Cluster {
	c.ControlKey(kmsg.DescribeACLs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		return &kmsg.DescribeACLsResponse{Version: q.GetVersion(), ErrorCode: kerr.SecurityDisabled.Code}, nil, true
	})
	return c
}

// Options returns the kgo options for reaching the bootstrap brokers over the test's network, followed by the options in more.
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

// ClientAt returns a client with the given bootstrap addresses.
func ClientAt(t testing.TB, bootstrap []string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(Options(t, bootstrap, opts...)...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}
