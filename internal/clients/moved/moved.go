// Package moved edits requests and responses for running clients that have moved from the source to this cluster without changing their
// bootstrap address. It translates topic ids. It also replaces errors that would be fatal to such a client with errors from which the
// client recovers.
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

// Edit is a function that changes the body of a broker's response before the response goes to a client that has moved between clusters. It
// may change the body in place. A nil Edit leaves the response unchanged.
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

// Failovers reports whether a partition was recently failed over to this cluster. Clients that move here can get fatal errors, such as
// FENCED_INSTANCE_ID, which the proxy replaces with recoverable ones. The proxy replaces most of these errors only for some time after a
// failover, while a move may be their cause.
type Failovers interface {
	// ClientsMovedWithin reports whether a partition was failed over less than d ago, so that clients may have moved to this cluster in
	// that time.
	ClientsMovedWithin(d time.Duration) bool
}

// Members provides facts about the members of this cluster's consumer groups. The proxy uses the facts when a static member is fenced. The
// cause may be a real duplicate, or only a stale member id from the last time that the member used this cluster.
type Members interface {
	// Issued reports whether this cluster issued the member's id.
	Issued(group, member string) bool
	// Seated reports whether the last switch created seats for the group's members. If so, the group has no stale members from the last
	// time that the clients used this cluster.
	Seated(group string) bool
}

// NeedsEdit reports whether responses of the given API and version may currently have an error code that would be fatal to a client that
// has moved. The function [Errors] replaces such codes.
func NeedsEdit(s Failovers, key, version int16) bool {
	switch key {
	case protocol.KeyConsumerGroupHeartbeat, protocol.KeyShareGroupHeartbeat, protocol.KeyStreamsGroupHeartbeat:
		return true
	case protocol.KeyJoinGroup, protocol.KeySyncGroup, protocol.KeyHeartbeat:
		return version >= 3 && s.ClientsMovedWithin(longestSession)
	case protocol.KeyOffsetCommit:
		return version >= 7 && s.ClientsMovedWithin(producers.Retention)
	case protocol.KeyOffsetFetch:
		return version >= 9 && s.ClientsMovedWithin(usualSession)
	case protocol.KeyProduce:
		return version >= 3 && s.ClientsMovedWithin(producers.Retention)
	case protocol.KeyAddPartitionsToTxn, protocol.KeyAddOffsetsToTxn, protocol.KeyTxnOffsetCommit:
		return s.ClientsMovedWithin(producers.Retention)
	}
	return false
}

// Errors returns an Edit that replaces fatal error codes in the response to a request, or nil if no edit is needed. It reads only the first
// fields of the request's body. members may be nil.
func Errors(s Failovers, members Members, hdr protocol.RequestHeader, body []byte) Edit {
	if !NeedsEdit(s, hdr.Key, hdr.Version) {
		return nil
	}
	if hdr.Key == protocol.KeyOffsetFetch {
		return editDecoded(hdr, retryOffsetFetch)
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
	// A static member can be fenced by a real duplicate, or by its own stale session from an earlier stay on this cluster. Soon after a
	// failover, editGroupErrors assumes a stale session and replaces the error. In the cases below that rule a stale session out, pass
	// noFailovers, so that the member gets the error unchanged.
	if q := seats.ParseRequest(hdr.Key, hdr.Version, body); q != nil && members != nil {
		switch {
		case members.Seated(q.Group):
			s = noFailovers{} // The last switch created the group's members on this cluster anew, so the group has no stale members.
		case hdr.Key == protocol.KeyConsumerGroupHeartbeat:
			// A member of the consumer protocol has the same id on every cluster, so the id doesn't show where the member joined.
		case members.Issued(q.Group, q.Client.ID):
			s = noFailovers{} // The member has joined on this cluster.
		}
	}
	return editGroupErrors(s, hdr, &r)
}

// noFailovers is a [Failovers] that never reports a failover, so that fencing errors reach the client unchanged. After a failover, the
// proxy normally hides these errors, because a static group member may be fenced by its own stale session. noFailovers is for members that
// can't have a stale session.
type noFailovers struct{}

func (noFailovers) ClientsMovedWithin(time.Duration) bool { return false }

// editLeadingCode returns an Edit that applies change to the error code of a response. The response must begin with the throttle time and
// the error code.
func editLeadingCode(change func(code int16) int16) Edit {
	return func(body []byte) ([]byte, error) {
		if len(body) < 6 {
			return nil, protocol.ErrShort
		}
		binary.BigEndian.PutUint16(body[4:], uint16(change(int16(binary.BigEndian.Uint16(body[4:])))))
		return body, nil
	}
}

// editDecoded returns an Edit that decodes a response into a kmsg struct, applies change, and encodes the struct again.
func editDecoded[R kmsg.Response](hdr protocol.RequestHeader, change func(R)) Edit {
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
