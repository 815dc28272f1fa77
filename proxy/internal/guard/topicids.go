package guard

import (
	"maps"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// OwnTopicIDs maps the ids of Lockstep's own topics in one cluster to their names. The guard needs it to refuse writes by topic id, because
// a streaming Produce request can't wait for a look-up at the broker. The zero value is ready for use, and it is safe for concurrent use.
type OwnTopicIDs struct {
	names atomic.Pointer[map[[16]byte]string] // the map is replaced as a whole, and never modified
}

func (s *OwnTopicIDs) name(id [16]byte) string {
	if names := s.names.Load(); names != nil {
		return (*names)[id]
	}
	return ""
}

// Learn remembers the id if topic is one of Lockstep's own topics. It ignores all other topics.
func (s *OwnTopicIDs) Learn(topic string, id [16]byte) {
	for ledger.IsLockstepTopic(topic) && id != [16]byte{} && s.name(id) == "" {
		was := s.names.Load()
		now := map[[16]byte]string{id: topic}
		if was != nil {
			maps.Copy(now, *was)
		}
		s.names.CompareAndSwap(was, &now)
	}
}

// LearnFrom remembers the ids of Lockstep's own topics in a broker's response. It must be called before the client gets the response, so
// that no client learns such an id before the guard does.
func (s *OwnTopicIDs) LearnFrom(key, version int16, body []byte) {
	switch {
	case key != protocol.KeyMetadata && key != protocol.KeyDescribeTopicPartitions:
		// Clients look topics' ids up with these two APIs, so other responses are not read.
		return
	case !protocol.HasTopicIDs(key, version):
		return
	case !mayContainOwnName(body):
		// The response contains none of Lockstep's own names, so it needn't be parsed.
		return
	}

	// The error is ignored: if the response can't be parsed, the client can't read an id from it either.
	_ = protocol.AdjustLeaderEpochs(key, version, body, func(topic string, id [16]byte, _, epoch int32) int32 {
		s.Learn(topic, id)
		return epoch
	})
}
