package proxy

import (
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// requestHandler decides which requests are handled, and how. Its methods run
// on event loops, several at once for different connections: they may not
// block and share only concurrency-safe state.
type requestHandler interface {
	// Takes reports whether a request must be buffered for Handle. Only the key, the version and the correlation id of
	// hdr are set.
	Takes(hdr protocol.RequestHeader) bool
	// Handle runs one exchange; it may end later, from a callback.
	Handle(x virtual.Exchange)
	// Response rewrites the body of a buffered answer whose addresses have already been replaced. It may change body in
	// place and return it.
	Response(key, version int16, body []byte) ([]byte, error)
}

// framePeeker is an optional part of a requestHandler. Concerns reports whether a whole frame needs Handle. If not, the
// frame is passed on without waiting for earlier answers, so requests for ordinary topics stay pipelined.
type framePeeker interface {
	Concerns(hdr protocol.RequestHeader, frame []byte) bool
}

// topicsVersioner is an optional part of a requestHandler. Its number changes with the set of mirror topics. If it
// changes while a forwarded Fetch waits, the answer is buffered, and Response refuses it if it holds a mirror topic
// (M3).
type topicsVersioner interface {
	TopicsVersion() uint64
}

// requestEditor is optionally implemented by a requestHandler. Handlers work with
// the topic ids that the client uses, and only this step knows the brokers'.
type requestEditor interface {
	// Outgoing sees a buffered request just before the broker gets it, and may change
	// it in place. asked says that a handler made it. The result is for the answer.
	Outgoing(hdr protocol.RequestHeader, asked bool, body ...[]byte) moved.Edit
}

// Sessions find the optional interfaces at run time, so the compiler checks them here.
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

// noHandler passes everything through: a destination without mirrors.
type noHandler struct{}

func (noHandler) Takes(protocol.RequestHeader) bool                { return false }
func (noHandler) Handle(x virtual.Exchange)                        { x.Forward() }
func (noHandler) Response(_, _ int16, body []byte) ([]byte, error) { return body, nil }
