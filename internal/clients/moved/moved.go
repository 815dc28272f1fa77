// Package moved changes requests and answers for clients that followed an address
// from the source to this cluster. It translates topic ids, and it turns errors
// that would end such a client into errors from which the client recovers.
//
// The package does no I/O. Its functions run on the proxy's event loops.
package moved

import (
	"encoding/binary"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Edit changes the body of an answer, perhaps in place. A nil Edit stands for an
// answer that stays as it is.
type Edit func(body []byte) ([]byte, error)

// Then returns an Edit that applies e and then next. Either may be nil.
func (e Edit) Then(next Edit) Edit {
	if e == nil {
		return next
	}
	if next == nil {
		return e
	}
	return func(body []byte) ([]byte, error) {
		body, err := e(body)
		if err != nil {
			return nil, err
		}
		return next(body)
	}
}

// Stops tells how long ago clients may have moved.
type Stops interface {
	// StoppedWithin tells whether a partition was stopped less than d ago.
	StoppedWithin(d time.Duration) bool
}

// Members knows some of the members of this cluster's groups.
type Members interface {
	// Issued tells whether a member has its id from this cluster.
	Issued(group, member string) bool
	// Seated tells whether a group has brought its members along at the last switch, so that none is left from an earlier stay.
	Seated(group string) bool
}

// Concerns tells whether [Errors] needs to see the requests of an API now.
func Concerns(s Stops, key, version int16) bool {
	switch key {
	case protocol.KeyConsumerGroupHeartbeat, protocol.KeyShareGroupHeartbeat, protocol.KeyStreamsGroupHeartbeat:
		return true
	case protocol.KeyJoinGroup, protocol.KeySyncGroup, protocol.KeyHeartbeat:
		return version >= 3 && s.StoppedWithin(longestSession)
	case protocol.KeyOffsetCommit:
		return version >= 7 && s.StoppedWithin(producers.Retention)
	case protocol.KeyOffsetFetch:
		return version >= 9 && s.StoppedWithin(usualSession)
	case protocol.KeyProduce:
		return version >= 3 && s.StoppedWithin(producers.Retention)
	case protocol.KeyAddPartitionsToTxn, protocol.KeyAddOffsetsToTxn, protocol.KeyTxnOffsetCommit:
		return s.StoppedWithin(producers.Retention)
	}
	return false
}

// Errors returns what changes the error codes in the answer to a request. It reads
// only the first fields of the request's body. members may be nil.
func Errors(s Stops, members Members, hdr protocol.RequestHeader, body []byte) Edit {
	if !Concerns(s, hdr.Key, hdr.Version) {
		return nil
	}
	if hdr.Key == protocol.KeyOffsetFetch {
		return decoded(hdr, retryOffsetFetch)
	}
	// Each of the other requests begins with a group id or a transactional id.
	r := kbin.Reader{Src: body}
	var length int
	if api, _ := protocol.LookupAPI(hdr.Key); api.Flexible(hdr.Version) {
		length = int(r.Uvarint()) - 1
	} else {
		length = int(r.Int16())
	}
	if length < 0 {
		return nil
	}
	r.Span(length)
	switch hdr.Key {
	case protocol.KeyProduce, protocol.KeyAddPartitionsToTxn, protocol.KeyAddOffsetsToTxn, protocol.KeyTxnOffsetCommit:
		return TransactionErrors(hdr)
	}
	// A static member that has moved here may meet its own member id from an earlier stay on this cluster, and be fenced by it.
	// groupErrors lets such a member recover, but only soon after a failover. With unmoved, the member gets the error as it is,
	// because it has a real rival. q has the request's group and member id.
	if q := seats.ParseRequest(hdr.Key, hdr.Version, body); q != nil && members != nil {
		switch {
		case members.Seated(q.Group):
			s = unmoved{} // The last switch has created the group's members here anew, so none is left from an earlier stay.
		case hdr.Key == protocol.KeyConsumerGroupHeartbeat:
			// A member of the consumer protocol has the same id on every cluster, so its id proves nothing.
		case members.Issued(q.Group, q.Client.ID):
			s = unmoved{} // The member has joined on this cluster.
		}
	}
	return groupErrors(s, hdr, &r)
}

// unmoved is for a member that can't meet its own earlier id. If it is fenced, it has a rival.
type unmoved struct{}

func (unmoved) StoppedWithin(time.Duration) bool { return false }

// leadingCode edits an answer whose error code follows its throttle time.
func leadingCode(change func(code int16) int16) Edit {
	return func(body []byte) ([]byte, error) {
		if len(body) < 6 {
			return nil, protocol.ErrShort
		}
		binary.BigEndian.PutUint16(body[4:], uint16(change(int16(binary.BigEndian.Uint16(body[4:])))))
		return body, nil
	}
}

// decoded edits an answer as a kmsg struct.
func decoded[R kmsg.Response](hdr protocol.RequestHeader, change func(R)) Edit {
	key, version := hdr.Key, hdr.Version
	return func(body []byte) ([]byte, error) {
		r := kmsg.ResponseForKey(key)
		if err := protocol.DecodeBody(version, body, r); err != nil {
			return nil, err
		}
		change(r.(R))
		return r.AppendTo(nil), nil
	}
}
