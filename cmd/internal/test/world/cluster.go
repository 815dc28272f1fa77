package world

import (
	"fmt"
	"net"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// Cluster is a fake Kafka cluster (franz-go's kfake) whose brokers are hosts on the simulated network, so that tests can crash or
// disconnect them. The brokers share one log, as if replication took no time.
type Cluster struct {
	*kfake.Cluster
	w            *World
	o            ClusterOptions
	hosts        []*simnet.Host // by broker id
	crashed      map[int]bool   // the ids of the brokers that have crashed
	offsetsTopic *offsetsTopic  // nil without ClusterOptions.OffsetsTopic
	nextListener int            // the id of the broker that opens the next listener
}

// ClusterOptions configures a fake Kafka cluster: its id, its site, and the address and number of its brokers.
type ClusterOptions struct {
	ID, Site string
	// IP is the address at which the brokers listen, each on port 9092 plus its id.
	IP      string
	Brokers int
	Fake    []kfake.Opt
	// OffsetsTopic gives the cluster a __consumer_offsets with each commit and tombstone, which kfake itself lacks.
	OffsetsTopic bool
}

// Cluster starts a fake Kafka cluster, which is closed when w ends.
func (w *World) Cluster(o ClusterOptions) *Cluster {
	w.Helper()
	c := &Cluster{w: w, o: o, crashed: map[int]bool{}}
	for id := range o.Brokers {
		c.hosts = append(c.hosts, w.Net.Host(o.Site, c.hostName(id)))
	}
	c.start()
	w.Cleanup(func() { c.Close() })
	return c
}

func (c *Cluster) hostName(id int) string { return fmt.Sprintf("%s-broker-%d", c.o.ID, id) }

// Addr returns the address of a broker.
func (c *Cluster) Addr(id int) string { return fmt.Sprintf("%s:%d", c.o.IP, 9092+id) }

// Addrs returns the addresses of all brokers, including crashed ones.
func (c *Cluster) Addrs() (all []string) {
	for id := range c.hosts {
		all = append(all, c.Addr(id))
	}
	return all
}

func (c *Cluster) start() {
	c.w.Helper()
	c.nextListener = 0
	var err error
	c.Cluster, err = kfake.NewCluster(append([]kfake.Opt{
		kfake.NumBrokers(c.o.Brokers), kfake.ClusterID(c.o.ID),
		kfake.ListenFn(func(network, _ string) (net.Listener, error) {
			c.nextListener++
			return c.hosts[c.nextListener-1].Listen(network, c.Addr(c.nextListener-1))
		}),
	}, c.o.Fake...)...)
	require.NoError(c.w, err)
	patchCoordinator(c.Cluster)
	patchGroups(c.Cluster)
	patchLeaderEpochs(c.Cluster)
	listAborted(c.Cluster)
	raiseShareStarts(c.Cluster)
	c.w.hideAuthorizer(c.Cluster)
	if c.o.OffsetsTopic {
		c.offsetsTopic, err = newOffsetsTopic(c.Cluster)
		require.NoError(c.w, err)
	}
}

// Crash kills a broker at the worst moment: for the duration mute, the broker still carries out requests, but its responses are lost. Other
// brokers then lead its partitions.
//
// Crash reports whether it has killed the broker. It never kills the broker with the highest id, which is always kfake's controller.
func (c *Cluster) Crash(id int, mute time.Duration) bool {
	c.w.Helper()
	if id >= len(c.hosts)-1 || c.crashed[id] {
		return false
	}
	c.w.Net.SetLink(c.hostName(id), simnet.Anywhere, simnet.Link{Down: true})
	time.Sleep(mute)
	c.hosts[id].SetDown(true)
	c.w.Net.SetLink(c.hostName(id), simnet.Anywhere, simnet.Link{})
	require.NoError(c.w, c.RemoveNode(int32(id)))
	c.crashed[id] = true
	return true
}

// Down kills all brokers. Their disks keep their data.
func (c *Cluster) Down() {
	for _, h := range c.hosts {
		h.SetDown(true)
	}
}

// Up starts the brokers that are down or have crashed.
func (c *Cluster) Up() {
	c.w.Helper()
	for id, h := range c.hosts {
		h.SetDown(false)
		if c.crashed[id] {
			c.nextListener = id
			_, _, err := c.AddNode(int32(id), 0)
			require.NoError(c.w, err)
		}
	}
	clear(c.crashed)
}

// Wipe kills all brokers, and empties their disks. The cluster keeps its id.
func (c *Cluster) Wipe() {
	c.w.Helper()
	c.Down()
	c.Close()
	clear(c.crashed)
	c.start()
}
