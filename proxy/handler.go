package proxy

import (
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// requestHandler is the interface to the code that translates a cluster's requests and responses, for example the offsets of mirrored
// topics. It selects the requests that must not stream to the broker unchanged, and serves them. Its methods run on event loops,
// concurrently for different connections. They must not block, and may share only state that is safe for concurrent use.
type requestHandler interface {
	// Intercepts reports whether a request must be buffered for Handle. Only the key, the version and the correlation id of
	// hdr are set.
	Intercepts(hdr protocol.RequestHeader) bool
	// Handle serves one request. The exchange x may end after Handle has returned, from a callback.
	Handle(x virtual.Exchange)
	// RewriteResponse rewrites the body of a buffered response whose broker addresses have already been replaced. It may change body in
	// place and return it.
	RewriteResponse(key, version int16, body []byte) ([]byte, error)
}

// framePeeker is an optional interface of a requestHandler, with which the handler can decline a request after seeing its content. If
// NeedsHandler returns false, the request is forwarded without waiting for earlier responses. So requests for ordinary topics stay
// pipelined.
type framePeeker interface {
	NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool
}

// topicsVersioner is an optional interface of a requestHandler. Its method returns a number that changes whenever the set of mirrored
// topics changes.
//
// A topic may become mirrored while a forwarded Fetch waits at the broker. The response would then have the broker's own offsets, instead
// of the source's. So if the number has changed, the proxy buffers the response, and the handler refuses it if it contains a mirrored topic
// (M3).
type topicsVersioner interface {
	TopicsVersion() uint64
}

// requestEditor is an optional interface of a requestHandler, which edits a request just before it goes to the broker. Handlers work with
// the topic ids that the client uses, and only this step replaces them with the brokers' ids.
type requestEditor interface {
	// EditRequest is called with a buffered request just before the broker gets it, and may change the request in place. fromHandler is
	// true if a handler has created the request, and false if the client has. The result is the edit to apply to the response.
	EditRequest(hdr protocol.RequestHeader, fromHandler bool, body ...[]byte) moved.Edit
}

// This declaration makes the compiler check that virtual.Handlers implements the optional interfaces. Sessions find them only by type
// assertions, which would fail silently.
var _ interface {
	framePeeker
	topicsVersioner
	requestEditor
} = (*virtual.Handlers)(nil)

func (r *route) topicsVersion() uint64 {
	if v, ok := r.handler.(topicsVersioner); ok {
		return v.TopicsVersion()
	}
	return 0
}

// noHandler is a requestHandler that passes every request and response through unchanged. It serves a cluster without mirrored topics.
type noHandler struct{}

func (noHandler) Intercepts(protocol.RequestHeader) bool                  { return false }
func (noHandler) Handle(x virtual.Exchange)                               { x.Forward() }
func (noHandler) RewriteResponse(_, _ int16, body []byte) ([]byte, error) { return body, nil }
