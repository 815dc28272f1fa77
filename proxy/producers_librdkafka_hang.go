package proxy

import (
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file works around a hang in librdkafka's transactional producer. At every failover, the producer loses all connections, and starts
// anew from its bootstrap address. But it still looks for the group's coordinator among the brokers that it has dropped. So
// send_offsets_to_transaction hangs after the AddOffsetsToTxn request (rd_kafka_coord_req_fsm in rdkafka_coord.c;
// https://github.com/confluentinc/librdkafka/issues/5511). The producer wakes up whenever one of its connections opens or closes. So a
// front closes the connection that carried the AddOffsetsToTxn.
//
// The only sign of the hang is that no EndTxn follows, because the TxnOffsetCommit may pass through another instance. So the front may also
// close the connection of a producer that is merely slow. That is harmless: the producer connects again, as it does when a broker closes an
// idle connection.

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
