package deletenote

import (
	"cmp"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Copy is a summary of the ledger entries of all partitions of one mirrored topic: the topic's ids, and whether it is mirrored or failed
// over. Lockstep uses the summary to decide what to do when the topic is deleted on either cluster. If the ledger has no such entries, only
// Topic is set.
type Copy struct {
	Topic, Mirror string
	// Here and Source are the topic's ids on the destination and on the source. An id is zero if that cluster has none.
	Here, Source ledger.ID
	Cluster      string // the source's cluster id
	// Records is the number of the topic's partitions that have a ledger entry. Partitions is the highest of their partition numbers, plus
	// one.
	Records, Partitions int32

	Begun      bool // Begun is true if, according to the ledger, the topic has been created on the destination.
	Unreadable bool // a ledger entry can't be read, so its content is unknown
	Stopped    bool // every partition is STOPPED
	Follows    bool // Follows is true if a partition is mirrored, or is STOPPED only for a switch and will be mirrored again.
	// Overtaken is true if a switch has already moved the clients to this cluster, and at least one partition has yet to fail over.
	Overtaken bool
	// Stop is the time at which an operator requested a failover, or zero. Only each partition's newest command counts. If several
	// partitions have such a command, the highest-numbered partition gives the time.
	Stop  time.Time
	Epoch int32 // the highest leader epoch that clients are known to have seen
}

// CopyOf summarises the ledger entries of a topic's partitions.
func CopyOf(v *ledger.View, topic string) Copy {
	c := Copy{Topic: topic}
	running := false
	v.EachOf(topic, func(p *ledger.Partition) {
		c.Records++
		c.Partitions = p.Partition + 1
		r := p.Record
		if r == nil {
			c.Begun = true
			c.Unreadable = true
			c.Follows = true
			running = true
			return
		}
		c.Mirror = cmp.Or(c.Mirror, r.Mirror)
		c.Cluster = cmp.Or(c.Cluster, r.SourceCluster)
		c.Here = cmp.Or(c.Here, r.TopicID)
		c.Source = cmp.Or(c.Source, r.SourceTopicID)
		c.Begun = c.Begun || r.Begun()
		running = running || r.State != epoch.StateStopped
		// role combines the partition's state with the state of the mirror's switch. Follows means that the partition is mirrored, or will
		// be mirrored again.
		role := v.Role(p)
		c.Follows = c.Follows || role.Follows()
		// The partition is overtaken if a switch has already moved the clients to this cluster (HasClients), and the partition's newest
		// command has not been carried out yet (Pending). If copying never began, such a topic has no copy that could fail over. It is then
		// treated as lost with the source, and clients may create it again.
		c.Overtaken = c.Overtaken || (role.HasClients() && role.Pending)
		if cmd := p.Command; cmd != nil && cmd.Desired == epoch.StateStopped && cmd.By.Mark == 0 {
			c.Stop = cmd.At
		}
		if open := r.Log.Open(); open != nil {
			c.Epoch = max(c.Epoch, r.Log.MaxEpoch, r.Log.Shown(max(open.PEpoch, r.Checked)))
		}
	})
	c.Stopped = c.Records > 0 && !running
	return c
}

// NewDeletion returns a new ledger note about the deletion of c's topic, at the given step.
func (c Copy) NewDeletion(step Step) Deletion {
	return Deletion{
		Topic:      c.Topic,
		Mirror:     c.Mirror,
		Step:       step,
		At:         time.Now().UTC(),
		LocalID:    c.Here,
		SourceID:   c.Source,
		Partitions: c.Partitions,
	}
}
