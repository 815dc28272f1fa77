package conns

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// Leader is a partition's leader according to one cluster's metadata.
type Leader struct {
	Known  bool  // the topic is in the metadata
	Broker int32 // -1 if there is no leader
	Addr   string
	Epoch  int32
	ID     ledger.ID // the topic's id; zero if the cluster has no topic ids
}

// Target returns the Target for a request to this leader about partition p of a topic.
func (l Leader) Target(topic string, p int32) Target {
	return Target{Topic: topic, TopicID: l.ID, Partition: p, Epoch: l.Epoch}
}

// NoLeader returns the Leader value for a partition that is missing from the metadata.
func NoLeader() Leader { return Leader{Broker: -1, Epoch: -1} }

// OlderThan reports whether l comes from older metadata than other does, which means that l has a lower leader epoch for the same topic.
func (l Leader) OlderThan(other Leader) bool {
	sameTopic := l.Known && other.Known && l.ID == other.ID // The epochs of a re-created topic begin at 0 again.
	return sameTopic && l.Epoch < other.Epoch
}
