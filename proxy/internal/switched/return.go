package switched

import (
	"bytes"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// Handler is what the proxy's sessions call. [virtual.Handlers] documents the methods.
type Handler interface {
	Intercepts(hdr protocol.RequestHeader) bool
	NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool
	Handle(x virtual.Exchange)
	EditRequest(hdr protocol.RequestHeader, asked bool, body ...[]byte) moved.Edit
	RewriteResponse(key, version int16, body []byte) ([]byte, error)
	TopicsVersion() uint64
}

// Return shows the source to clients that have been on the destination.
//
// They have seen higher leader epochs there, and ignore metadata with lower ones (W11). So Return raises each
// partition's current epoch in answers, and lowers it in requests. The epochs of records stay as they are. To a client,
// that looks like a series of elections during which nothing was written.
type Return struct {
	order   producers.Order
	raise   int32
	members moved.Members
	ends    returnnote.Ends
	at      time.Time // when the clients came back; zero if that was before this process began
}

var _ Handler = (*Return)(nil)

// NewReturn returns the handler for one stay on the source. now says that the clients are just coming back.
func NewReturn(raise int32, now bool, members moved.Members) *Return {
	r := &Return{raise: raise, members: members}
	if now {
		r.at = time.Now()
	}
	return r
}

// StoppedWithin implements [moved.Stops].
func (r *Return) StoppedWithin(d time.Duration) bool { return time.Since(r.at) < d }

// Intercepts chooses the requests that Outgoing changes.
func (r *Return) Intercepts(hdr protocol.RequestHeader) bool {
	if r.raise > 0 && (hdr.Key == protocol.KeyProduce || protocol.HasRequestEpochs(hdr.Key, hdr.Version)) {
		// Clients see leader epochs that are higher by raise. The broker would refuse those as unknown, so they must be lowered again
		// (W11). An idempotent producer needs a new producer id, because the broker still expects the sequence numbers from before it
		// left.
		return true
	}
	// A coordinator that doesn't know a client which has moved may give a fatal error. Outgoing replaces it with a recoverable one.
	return moved.Concerns(r, hdr.Key, hdr.Version)
}

// TopicsVersion never changes, because the source has no mirror topics of this Lockstep.
func (*Return) TopicsVersion() uint64 { return 0 }

// fetchNamesLeader is the first version of Fetch whose answer can name the current leader.
const fetchNamesLeader = 12

// EditRequest changes a client's request in place. One that can't be read is left for the broker to refuse.
func (r *Return) EditRequest(hdr protocol.RequestHeader, asked bool, body ...[]byte) moved.Edit {
	if asked {
		return nil
	}
	if r.raise > 0 {
		lost := r.lostPositions(hdr, body[0])
		lower := r.lower
		if hdr.Key == protocol.KeyFetch && len(r.ends) > 0 {
			lower = r.lowerOrRefuse
		}
		_ = protocol.AdjustRequestEpochs(hdr.Key, hdr.Version, body[0], lower)
		switch version := hdr.Version; {
		case len(lost) > 0:
			return func(answer []byte) ([]byte, error) { return endAt(lost, version, answer) }
		case hdr.Key == protocol.KeyProduce:
			r.renumber(version, body[0])
		case hdr.Key == protocol.KeyFetch && (version >= fetchNamesLeader || len(r.ends) > 0):
			return func(answer []byte) ([]byte, error) { return r.raiseFetch(version, answer) }
		}
	}
	return moved.Errors(r, r.members, hdr, body[0])
}

// lower turns a request's epochs into the source's. A current epoch from before the return becomes 0, which the broker
// fences unless it is right. A position may carry an epoch that only the destination had, such as one from its
// ListOffsets. The source would call that unknown, and the client would reset, so it counts as the current one.
func (r *Return) lower(current, position int32) (newCurrent, newPosition int32) {
	if current < 0 {
		return current, position
	}
	current = max(current-r.raise, 0)
	return current, min(position, current)
}

func (r *Return) raised(epoch int32) int32 { return min(epoch, math.MaxInt32-r.raise) + r.raise }

// RewriteResponse raises the current epochs in an answer.
func (r *Return) RewriteResponse(key, version int16, body []byte) ([]byte, error) {
	if r.raise == 0 {
		return body, nil
	}
	return body, protocol.AdjustLeaderEpochs(key, version, body, func(_ string, _ [16]byte, _, epoch int32) int32 {
		return r.raised(epoch)
	})
}

func (r *Return) raiseFetch(version int16, body []byte) ([]byte, error) {
	var a protocol.FetchResponse
	if err := a.Decode(version, body); err != nil {
		return nil, err
	}
	changed := false
	for _, t := range a.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if l := &p.CurrentLeader; l.Set && l.Epoch >= 0 {
				l.Epoch = r.raised(l.Epoch)
				changed = true
			}
			if p.ErrorCode == kerr.UnknownLeaderEpoch.Code && len(r.ends) > 0 { // see lowerOrRefuse
				p.ErrorCode = kerr.FencedLeaderEpoch.Code
				changed = true
			}
		}
	}
	if !changed {
		return body, nil
	}
	var parts protocol.Parts
	a.Encode(&parts)
	return bytes.Join(parts.Bufs(), nil), nil
}
