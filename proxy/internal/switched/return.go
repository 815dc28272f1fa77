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

// Handler inspects, rewrites or serves Kafka requests and responses for the cluster that a client's connection leads to. The proxy calls it
// for each connection's requests. [virtual.Handlers] documents the methods.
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

// NewReturnHandler returns the handler for one period that the clients spend on the source. epochShift is added to the source's leader
// epochs. justReturned says that the clients are coming back right now.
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
		// Clients see leader epochs that are higher by epochShift. The broker would refuse these epochs as unknown, so they must be lowered
		// again (W11). An idempotent producer needs a new producer id, because the broker still expects the sequence numbers from before
		// the producer left.
		return true
	}
	// A coordinator may return a fatal error to a moved client that it doesn't know. The error must be replaced with a recoverable one.
	return moved.NeedsEdit(r, hdr.Key, hdr.Version)
}

// TopicsVersion always returns 0, because this Lockstep mirrors no topics into the source.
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

// lowerEpochs converts the two leader epochs of a request into the source's epochs. current is the partition's current epoch, and position
// is the epoch of the consumer's position.
//
// A current epoch from before the clients returned to the source becomes 0. The broker fences that epoch unless its own epoch really is 0.
// position may be an epoch that only the destination had, for example from a ListOffsets response. The source would treat that epoch as
// unknown, and the client would reset its position. So position is capped at the current epoch.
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

// RewriteResponse raises the current leader epochs in a response.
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
