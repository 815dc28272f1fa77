package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// produceWithLeader is the first version of Produce in which a NOT_LEADER error includes the current leader (KIP-951).
	produceWithLeader = 10
	// leadersMetadata is a version of Metadata that has leader epochs, and that all brokers with KIP-951 support.
	leadersMetadata = 9
)

// addLeaderHints adds the current leader to each partition that was refused with a retriable error, as a broker would. Without the hint,
// franz-go waits up to 5 s for its next metadata (MetadataMinAge). The hint helps even if this broker is the leader, because the leader
// epoch is new after a switch.
//
// The new response is passed to the callback done, which must still replace the brokers' addresses with the proxy's.
func (f *produce) addLeaderHints(body []byte, done func(body []byte)) {
	topics := f.redirected
	for _, s := range f.stoppedParts {
		if s.p.Refused() && s.code == retryLater && !slices.Contains(topics, s.key.Topic) {
			topics = append(topics, s.key.Topic)
		}
	}
	if len(topics) == 0 || !f.supportsLeaderHints() {
		done(body)
		return
	}
	r := kmsg.NewPtrProduceResponse()
	if err := protocol.DecodeBody(f.q.Version, body, r); err != nil {
		f.closeOnError(err)
		return
	}
	oldest, _, _ := f.x.UpstreamVersion(protocol.KeyMetadata)
	q := &kmsg.MetadataRequest{Version: max(leadersMetadata, oldest)}
	for i := range topics {
		q.Topics = append(q.Topics, kmsg.MetadataRequestTopic{Topic: &topics[i]})
	}
	sendRequest(f.x, q, func(m *kmsg.MetadataResponse) {
		f.addLeaders(r, m)
		done(r.AppendTo(nil))
	})
}

func (f *produce) supportsLeaderHints() bool {
	return f.q.Version >= produceWithLeader && addresses(f.x) != nil && !isThrottled(f.x)
}

func (f *produce) addLeaders(r *kmsg.ProduceResponse, m *kmsg.MetadataResponse) {
	led := map[partkey.Key]*kmsg.MetadataResponseTopicPartition{}
	for _, t := range m.Topics {
		for i, p := range t.Partitions {
			if t.Topic != nil && p.Leader >= 0 && p.LeaderEpoch >= 0 {
				led[partkey.Of(*t.Topic, p.Partition)] = &t.Partitions[i]
			}
		}
	}
	unnamed := map[int32]bool{}
	for _, t := range r.Topics {
		name, _ := f.h.mirrorTopic(t.Topic, t.TopicID)
		for i := range t.Partitions {
			a := &t.Partitions[i]
			if p := led[partkey.Of(name, a.Partition)]; p != nil && a.ErrorCode == retryLater {
				a.CurrentLeader.LeaderID = p.Leader
				unnamed[p.Leader] = true
				a.CurrentLeader.LeaderEpoch = f.h.shownEpoch(name, [16]byte{}, a.Partition, p.LeaderEpoch)
			}
		}
	}
	for _, b := range r.Brokers {
		delete(unnamed, b.NodeID)
	}
	for _, b := range m.Brokers {
		if unnamed[b.NodeID] {
			r.Brokers = append(r.Brokers, kmsg.ProduceResponseBroker{NodeID: b.NodeID, Host: b.Host, Port: b.Port, Rack: b.Rack})
		}
	}
}
