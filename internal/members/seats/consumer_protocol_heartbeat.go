package seats

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
)

// With the consumer protocol (KIP-848), a client never changes its member id, and so never learns the id of its seat. The proxy therefore
// replaces the seat's id with the client's id in each heartbeat response.
//
// If a group was rebalancing at the switch, a seat may have a partition that its client has just given up. Nobody would read that partition
// (W45), so the client must be sent its whole assignment. The coordinator sends the whole assignment only in response to a full heartbeat,
// and clients usually omit the fields that have not changed.
//
// To force a full heartbeat, the proxy forwards the partial heartbeat with an epoch that the coordinator refuses. The client gets
// NOT_COORDINATOR, and then sends a full heartbeat. The proxy avoids this for groups that were not rebalancing at the switch, because
// franz-go aborts a transaction after that error.

// readHeartbeat reads the fields of a ConsumerGroupHeartbeat request that follow the member epoch.
func (q *Request) readHeartbeat(r *reader) {
	r.text() // the instance id
	r.text() // the rack
	timeout := r.Int32()
	topics := r.CompactArrayLen()
	for range topics {
		r.CompactBytes()
	}
	regex := q.version >= 1 && r.CompactNullableBytes() != nil
	r.text() // the assignor
	q.owned = r.CompactArrayLen()

	// A full heartbeat has the rebalance timeout, the subscription and the partitions that the member owns. A timeout of -1, or a null
	// array, whose length is negative, stands for "unchanged".
	noSubscription := topics < 0 && !regex
	q.partial = timeout == -1 || noSubscription || q.owned < 0
	if timeout > 0 {
		q.terms = Terms{SessionMillis: defaultSessionMillis, RebalanceMillis: timeout, Protocols: []string{preUpgradeProtocol}}
	}
}

func (q *Request) translateHeartbeatResponse(body []byte) ([]byte, *AcceptedMember) {
	const codeAt = 4 // the error code follows the throttle time
	r := &reader{kbin.Reader{Src: body}, true}
	r.Span(codeAt)
	code := r.Int16()
	r.text() // the error's message
	idAt := len(body) - len(r.Src)
	id := r.text()
	epoch := r.Int32()
	switch {
	case !r.Ok():
		return body, nil
	case q.needsFullHeartbeat && code == kerr.FencedMemberEpoch.Code:
		// The error message is replaced too, because clients log it. The coordinator's message says that the member must abandon its
		// partitions, which would be misleading.
		out := kbin.AppendInt16(slices.Clone(body[:codeAt]), kerr.NotCoordinator.Code)
		out = kbin.AppendCompactString(out, kerr.NotCoordinator.Description)
		return append(out, body[idAt:]...), nil
	case code != 0:
		return body, nil
	}
	var s *AcceptedMember
	if epoch > 0 {
		s = &AcceptedMember{Group: q.Group, Name: Name{id, epoch}, Terms: q.terms}
		epoch += q.epochBase
	}
	if q.seat.ID == q.Client.ID {
		return body, s
	}
	out := kbin.AppendCompactString(slices.Clone(body[:idAt]), q.Client.ID)
	return append(kbin.AppendInt32(out, epoch), r.Src...), s
}
