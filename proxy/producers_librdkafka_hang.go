package proxy

import (
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// When librdkafka has lost all its connections, as at every failover, it starts anew from its bootstrap address. But its producer goes on
// waiting for the group's coordinator among the brokers that it has dropped. So send_offsets_to_transaction hangs after its
// AddOffsetsToTxn, until any connection begins or ends (rd_kafka_coord_req_fsm in rdkafka_coord.c;
// https://github.com/confluentinc/librdkafka/issues/5511). A front wakes the producer by closing the connection of the AddOffsetsToTxn.
//
// The TxnOffsetCommit may pass through another instance, so the only sign of the hang is that no EndTxn follows. A producer that is merely
// slow connects again, as it does when a broker closes an idle connection.

// wakeAfter is how long a connection may be idle after an AddOffsetsToTxn before the front closes it. It is well below the usual
// transaction timeouts, and far above the usual time between sending the offsets and committing.
const wakeAfter = 5 * time.Second

// wakeIfStuck closes the connection if it stays idle after an AddOffsetsToTxn from librdkafka. The close wakes a producer that hangs at
// this point. wakeIfStuck is called for each request after the request has been counted, and any later request cancels the timer.
//
// It recognises librdkafka by version 0 of AddOffsetsToTxn, the only version that librdkafka supports. The software name in ApiVersions is
// of no use, because each language's binding sends its own.
func (s *session) wakeIfStuck(h requestHead) {
	if s.cancelWake != nil {
		s.cancelWake()
		s.cancelWake = nil
	}
	if h.key == protocol.KeyAddOffsetsToTxn && h.version == 0 && s.front != nil {
		s.cancelWake = s.l.AfterFunc(wakeAfter, s.closeIfStillIdle)
	}
}

func (s *session) closeIfStillIdle() {
	if s.closed {
		return
	}
	left := wakeAfter - time.Since(s.lastActive)
	for range s.openRequests {
		left = wakeAfter
	}
	if len(s.pending) > 0 || s.req.midFrame() {
		left = wakeAfter
	}
	if left > 0 {
		s.cancelWake = s.l.AfterFunc(left, s.closeIfStillIdle)
		return
	}
	s.close(ReasonIdle, nil)
}
