package world

import (
	"fmt"
	"net"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// Cluster is a kfake whose brokers are hosts. They share one log, as if replication took no time.
type Cluster struct {
	*kfake.Cluster
	w      *World
	o      ClusterOptions
	hosts  []*simnet.Host // by broker id
	gone   map[int]bool   // the brokers that have crashed
	joined int            // the broker that opens the next listener
}

// ClusterOptions describe a cluster.
type ClusterOptions struct {
	ID, Site string
	// IP is where the brokers listen, each on port 9092 plus its id.
	IP      string
	Brokers int
	Fake    []kfake.Opt
}

// Cluster starts one, which ends with the world.
func (w *World) Cluster(o ClusterOptions) *Cluster {
	w.Helper()
	c := &Cluster{w: w, o: o, gone: map[int]bool{}}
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

// Addrs returns those of all brokers, also of crashed ones.
func (c *Cluster) Addrs() (all []string) {
	for id := range c.hosts {
		all = append(all, c.Addr(id))
	}
	return all
}

func (c *Cluster) start() {
	c.w.Helper()
	c.joined = 0
	var err error
	c.Cluster, err = kfake.NewCluster(append([]kfake.Opt{
		kfake.NumBrokers(c.o.Brokers), kfake.ClusterID(c.o.ID),
		kfake.ListenFn(func(network, _ string) (net.Listener, error) {
			c.joined++
			return c.hosts[c.joined-1].Listen(network, c.Addr(c.joined-1))
		}),
	}, c.o.Fake...)...)
	require.NoError(c.w, err)
	coordinate(c.Cluster)
	upgradeGroups(c.Cluster)
	answerEpochs(c.Cluster)
	listAborted(c.Cluster)
	raiseShareStarts(c.Cluster)
	c.w.hideAuthorizer(c.Cluster)
}

// Crash kills a broker at its worst moment: for a while it has carried requests out, and none of its answers has left.
// Other brokers then lead its partitions. Crash reports whether it did anything: it spares the broker with the highest
// id, which is kfake's controller for good.
func (c *Cluster) Crash(id int, mute time.Duration) bool {
	c.w.Helper()
	if id >= len(c.hosts)-1 || c.gone[id] {
		return false
	}
	c.w.Net.SetLink(c.hostName(id), simnet.Anywhere, simnet.Link{Cut: true})
	time.Sleep(mute)
	c.hosts[id].SetDown(true)
	c.w.Net.SetLink(c.hostName(id), simnet.Anywhere, simnet.Link{})
	require.NoError(c.w, c.RemoveNode(int32(id)))
	c.gone[id] = true
	return true
}

// Down kills all brokers. Their disks stay.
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
		if c.gone[id] {
			c.joined = id
			_, _, err := c.AddNode(int32(id), 0)
			require.NoError(c.w, err)
		}
	}
	clear(c.gone)
}

// Wipe kills all brokers, and empties their disks. The cluster keeps its id.
func (c *Cluster) Wipe() {
	c.w.Helper()
	c.Down()
	c.Close()
	clear(c.gone)
	c.start()
}
