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

// Handler is the part of the proxy that adapts requests and responses to one cluster, for example by translating offsets or leader epochs.
// For each client request, the proxy calls the Handler of the cluster that the client is connected to. [virtual.Handlers] documents the
// methods.
type Handler interface {
	Intercepts(hdr protocol.RequestHeader) bool
	NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool
	Handle(x virtual.Exchange)
	EditRequest(hdr protocol.RequestHeader, asked bool, body ...[]byte) moved.Edit
	RewriteResponse(key, version int16, body []byte) ([]byte, error)
	TopicsVersion() uint64
}

// ReturnHandler is the request handler for clients that have moved back to the source after using the destination.
//
// These clients have seen higher leader epochs on the destination, and ignore metadata with lower epochs (W11). So the handler raises each
// partition's current leader epoch in responses, and lowers it in requests. The epochs of records are not changed. To a client, this looks
// like a series of elections during which nothing was written.
type ReturnHandler struct {
	order      producers.OrderGuard
	epochShift int32
	members    moved.Members
	ends       returnnote.Ends
	returnedAt time.Time // when the clients came back; zero if that was before this process began
}

var _ Handler = (*ReturnHandler)(nil)

// NewReturnHandler returns the handler for clients that have moved back from the destination to the source. It is used until they move
// again. Clients ignore leader epochs below those that they have seen on the destination, so the handler adds epochShift to the source's
// epochs. justReturned says that the clients are moving back right now.
func NewReturnHandler(epochShift int32, justReturned bool, members moved.Members) *ReturnHandler {
	r := &ReturnHandler{epochShift: epochShift, members: members}
	if justReturned {
		r.returnedAt = time.Now()
	}
	return r
}

// ClientsMovedWithin reports whether the clients came back to the source less than d ago.
func (r *ReturnHandler) ClientsMovedWithin(d time.Duration) bool { return time.Since(r.returnedAt) < d }

// Intercepts reports whether EditRequest must be called for a request.
func (r *ReturnHandler) Intercepts(hdr protocol.RequestHeader) bool {
	if r.epochShift > 0 && (hdr.Key == protocol.KeyProduce || protocol.HasRequestEpochs(hdr.Key, hdr.Version)) {
		// These requests must be edited for one of two reasons:
		//   - Clients see leader epochs that are higher by epochShift. The broker would refuse these epochs as unknown, so they must be
		//     lowered again (W11).
		//   - A Produce request of an idempotent producer needs a new producer id. Under the old id, the source still expects the sequence
		//     numbers from before the producer moved to the destination.
		return true
	}
	// The source's coordinators don't know the group members and producers that have come from the destination. They may return errors that
	// are fatal to these clients, such as INVALID_PRODUCER_ID_MAPPING. Such errors must be replaced with recoverable ones.
	return moved.NeedsEdit(r, hdr.Key, hdr.Version)
}

// TopicsVersion returns a number that changes with the set of mirrored topics on the handler's cluster. It is always 0, because a
// ReturnHandler serves no mirrored topics.
func (*ReturnHandler) TopicsVersion() uint64 { return 0 }

// fetchLeaderVersion is the first version of Fetch whose response can contain the current leader.
const fetchLeaderVersion = 12

// EditRequest rewrites a client's request in place, and returns the edit for its response, if any. A request that can't be parsed is left
// for the broker to refuse.
func (r *ReturnHandler) EditRequest(hdr protocol.RequestHeader, fromHandler bool, body ...[]byte) moved.Edit {
	if fromHandler {
		return nil
	}
	if r.epochShift > 0 {
		lost := r.lostPositions(hdr, body[0])
		lower := r.lowerEpochs
		if hdr.Key == protocol.KeyFetch && len(r.ends) > 0 {
			lower = r.lowerOrRefuse
		}
		_ = protocol.AdjustRequestEpochs(hdr.Key, hdr.Version, body[0], lower)
		switch version := hdr.Version; {
		case len(lost) > 0:
			return func(resp []byte) ([]byte, error) { return capEndOffsets(lost, version, resp) }
		case hdr.Key == protocol.KeyProduce:
			r.replaceProducerIDs(version, body[0])
		case hdr.Key == protocol.KeyFetch && (version >= fetchLeaderVersion || len(r.ends) > 0):
			return func(resp []byte) ([]byte, error) { return r.raiseFetch(version, resp) }
		}
	}
	return moved.Errors(r, r.members, hdr, body[0])
}

// lowerEpochs converts the two leader epochs in a client's request into epochs that the source knows. The first argument is the partition's
// leader epoch according to the client's metadata. The second is the epoch of the consumer's position.
//
// The first epoch is lowered by epochShift. If the metadata is from before the clients returned to the source, the result is 0. Unless the
// broker's own epoch is 0, the broker then responds with FENCED_LEADER_EPOCH, and the client refreshes its metadata.
//
// The second epoch may be one that only the destination had, for example from a ListOffsets response. The source would treat that epoch as
// unknown, and the client would reset its position. So the second epoch is capped at the first.
func (r *ReturnHandler) lowerEpochs(current, position int32) (newCurrent, newPosition int32) {
	if current < 0 {
		return current, position
	}
	current = max(current-r.epochShift, 0)
	return current, min(position, current)
}

func (r *ReturnHandler) raiseEpoch(epoch int32) int32 {
	return min(epoch, math.MaxInt32-r.epochShift) + r.epochShift
}

// RewriteResponse adds epochShift to the partitions' current leader epochs in a response. Otherwise clients would ignore the source's
// metadata, because they have seen higher epochs on the destination.
func (r *ReturnHandler) RewriteResponse(key, version int16, body []byte) ([]byte, error) {
	if r.epochShift == 0 {
		return body, nil
	}
	return body, protocol.AdjustLeaderEpochs(key, version, body, func(_ string, _ [16]byte, _, epoch int32) int32 {
		return r.raiseEpoch(epoch)
	})
}

func (r *ReturnHandler) raiseFetch(version int16, body []byte) ([]byte, error) {
	var a protocol.FetchResponse
	if err := a.Decode(version, body); err != nil {
		return nil, err
	}
	changed := false
	for _, t := range a.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if l := &p.CurrentLeader; l.Set && l.Epoch >= 0 {
				l.Epoch = r.raiseEpoch(l.Epoch)
				changed = true
			}
			if p.ErrorCode == kerr.UnknownLeaderEpoch.Code && len(r.ends) > 0 { // lowerOrRefuse has caused this error on purpose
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
