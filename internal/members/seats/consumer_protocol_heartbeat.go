package seats

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
)

// A member of the consumer protocol keeps its id for life, so the answers to its heartbeats are translated too.
//
// Its heartbeats leave out what has not changed. But in a group that was rebalancing, its seat may have a partition that the client
// has just given up, which nobody would then read (W45). So the new coordinator must first get a full heartbeat, which it answers with the
// whole assignment. Any other goes there with an epoch that is refused, and the client hears NOT_COORDINATOR, on which it sends a full one.
// Other groups are spared that, because franz-go aborts a transaction after it.

// readHeartbeat reads on behind the epoch.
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
		q.terms = Terms{SessionMillis: usualSessionMillis, RebalanceMillis: timeout, Protocols: []string{beforeUpgrade}}
	}
}

func (q *Request) answerHeartbeat(body []byte) ([]byte, *Sighting) {
	const codeAt = 4 // behind the throttle time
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
	case q.repeat && code == kerr.FencedMemberEpoch.Code:
		// Clients log the message, and the coordinator's says that the member must abandon its partitions, which it doesn't.
		out := kbin.AppendInt16(slices.Clone(body[:codeAt]), kerr.NotCoordinator.Code)
		out = kbin.AppendCompactString(out, kerr.NotCoordinator.Description)
		return append(out, body[idAt:]...), nil
	case code != 0:
		return body, nil
	}
	var s *Sighting
	if epoch > 0 {
		s = &Sighting{Group: q.Group, Name: Name{id, epoch}, Terms: q.terms}
		epoch += q.base
	}
	if q.seat.ID == q.Client.ID {
		return body, s
	}
	out := kbin.AppendCompactString(slices.Clone(body[:idAt]), q.Client.ID)
	return append(kbin.AppendInt32(out, epoch), r.Src...), s
}
