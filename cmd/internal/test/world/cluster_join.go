package world

import (
	"reflect"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// Join starts a further broker, whose id must not be that of one of the cluster's first brokers. [Cluster.Down] and [Cluster.Up] cover it,
// because it shares the machine of the last of those.
func (c *Cluster) Join(id int32) error {
	first := c.hosts
	defer func() { c.hosts = first }()
	// The cluster's listen function takes the broker's host from c.hosts, and its port from its id.
	c.hosts = make([]*simnet.Host, id+1)
	c.hosts[id] = first[len(first)-1]
	c.nextListener = int(id)
	_, _, err := c.AddNode(id, 0)
	return err
}

// Renumber replaces the only broker of a cluster with one that has another id, and the same address and data.
func (c *Cluster) Renumber(id int32) {
	c.Down()
	c.inspect(func(fake reflect.Value) { field(field(fake, "bs").Index(0), "node").SetInt(int64(id)) })
	c.ShufflePartitionLeaders()
	c.Up()
}
