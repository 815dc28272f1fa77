package proxy

import (
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// When librdkafka has lost all its connections, as at every failover, it starts anew from its bootstrap address. But its
// producer goes on waiting for the group's coordinator among the brokers that it has dropped. So send_offsets_to_transaction
// hangs after its AddOffsetsToTxn, until any connection begins or ends (rd_kafka_coord_req_fsm in rdkafka_coord.c;
// https://github.com/confluentinc/librdkafka/issues/5511). A front wakes it by closing the connection of that request.
//
// The TxnOffsetCommit may pass another instance, so the only sign is that no EndTxn follows. A producer that is merely slow
// connects again, as it does when a broker closes an idle connection.

// wakeAfter is well below the usual transaction timeouts, and far above the usual time between the offsets and the commit.
const wakeAfter = 5 * time.Second

// wakeIfStuck is told of each request after it has been counted. librdkafka only knows version 0 of AddOffsetsToTxn, and
// its name in ApiVersions is that of each language's binding.
func (s *session) wakeIfStuck(h requestHead) {
	if s.unwake != nil {
		s.unwake()
		s.unwake = nil
	}
	if h.key == protocol.KeyAddOffsetsToTxn && h.version == 0 && s.front != nil {
		s.unwake = s.l.AfterFunc(wakeAfter, s.wake)
	}
}

func (s *session) wake() {
	if s.closed {
		return
	}
	left := wakeAfter - time.Since(s.active)
	for range s.openRequests {
		left = wakeAfter
	}
	if len(s.pending) > 0 || s.req.midFrame() {
		left = wakeAfter
	}
	if left > 0 {
		s.unwake = s.l.AfterFunc(left, s.wake)
		return
	}
	s.close(ReasonIdle, nil)
}
