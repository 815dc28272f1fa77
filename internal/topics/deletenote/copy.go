package deletenote

import (
	"cmp"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Copy sums up the records of a topic. It is zero, but for the name, if there are none.
type Copy struct {
	Topic, Mirror string
	Here, Source  ledger.ID // the topic's ids; zero if a cluster has none
	Cluster       string    // the source's id
	// Records counts the records. Partitions is the highest partition that has one, plus one.
	Records, Partitions int32

	Begun      bool // a record refers to a topic that the destination has had
	Unreadable bool // a record can't be read, so it may say anything
	Stopped    bool // every partition is STOPPED
	Follows    bool // a partition is not STOPPED, or a switch holds it and it is to start again
	Overtaken  bool // a switch has brought the clients here without waiting for a partition's stop
	// Stop is when an operator asked for the stop of a partition, if that is its newest command.
	Stop  time.Time
	Epoch int32 // the highest leader epoch that clients are known to have seen
}

// CopyOf sums up the records of a topic, which are the ledger's entries for its partitions.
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
		// role says what the mirror's switch makes of the partition. Follows means that it is being mirrored, or will be again.
		role := v.Role(p)
		c.Follows = c.Follows || role.Follows()
		// A switch has already moved the clients here (Awaited), but the instance that copies the partition has yet to carry out its newest
		// command (Pending). If such a copy had not begun, the topic counts as lost with the source, and clients may create it again.
		c.Overtaken = c.Overtaken || (role.Awaited() && role.Pending)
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

// Fate begins a note about the copy.
func (c Copy) Fate(step Step) Fate {
	return Fate{
		Topic:      c.Topic,
		Mirror:     c.Mirror,
		Step:       step,
		At:         time.Now().UTC(),
		Here:       c.Here,
		Source:     c.Source,
		Partitions: c.Partitions,
	}
}
