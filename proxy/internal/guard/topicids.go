package guard

import (
	"maps"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// IDs has the ids of Lockstep's topics in one cluster, because a Produce that streams can't wait for a look-up. Its zero value
// is ready, and it is safe for concurrent use.
type IDs struct {
	names atomic.Pointer[map[[16]byte]string] // replaced, never changed
}

func (s *IDs) name(id [16]byte) string {
	if names := s.names.Load(); names != nil {
		return (*names)[id]
	}
	return ""
}

// Learn takes the id of any topic.
func (s *IDs) Learn(topic string, id [16]byte) {
	for ledger.IsLockstepTopic(topic) && id != [16]byte{} && s.name(id) == "" {
		was := s.names.Load()
		now := map[[16]byte]string{id: topic}
		if was != nil {
			maps.Copy(now, *was)
		}
		s.names.CompareAndSwap(was, &now)
	}
}

// LearnFrom sees an answer before the client does, so that no client is told an id that is unknown here.
func (s *IDs) LearnFrom(key, version int16, body []byte) {
	switch {
	case key != protocol.KeyMetadata && key != protocol.KeyDescribeTopicPartitions:
		// Clients look topics' ids up with these two APIs, so other responses are not read.
		return
	case !protocol.HasTopicIDs(key, version):
		return
	case !marked(body):
		// marked has found none of Lockstep's own names in the bytes, so parsing them would teach nothing.
		return
	}

	// A client can't read an id from an answer that fails here.
	_ = protocol.AdjustLeaderEpochs(key, version, body, func(topic string, id [16]byte, _, epoch int32) int32 {
		s.Learn(topic, id)
		return epoch
	})
}
