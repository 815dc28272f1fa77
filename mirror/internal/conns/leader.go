package conns

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// Leader is a partition's leader according to one cluster's metadata.
type Leader struct {
	Known  bool  // the topic is in the metadata
	Broker int32 // -1 if there is no leader
	Addr   string
	Epoch  int32
	ID     ledger.ID // of the topic; zero if the cluster has no topic ids
}

// Of names partition p of a topic for a request to this leader.
func (l Leader) Of(topic string, p int32) Target {
	return Target{Topic: topic, TopicID: l.ID, Partition: p, Epoch: l.Epoch}
}

// NoLeader is what is known of a partition that the metadata lacks.
func NoLeader() Leader { return Leader{Broker: -1, Epoch: -1} }

// Older reports whether l comes from a broker whose metadata lags behind that of the other.
func (l Leader) Older(other Leader) bool {
	sameTopic := l.Known && other.Known && l.ID == other.ID // A topic that was created again counts its epochs anew.
	return sameTopic && l.Epoch < other.Epoch
}
