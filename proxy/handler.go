package proxy

import (
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/moved"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// requestHandler decides which requests are handled, and how. Its methods run
// on event loops, several at once for different connections: they may not
// block and share only concurrency-safe state.
type requestHandler interface {
	// Takes says, from key and version alone (the only fields of hdr that are
	// set besides the correlation id), whether this request's frame has to be
	// buffered and given to handle.
	Takes(hdr protocol.RequestHeader) bool
	// Handle runs one exchange; it may end later, from a callback.
	Handle(x virtual.Exchange)
	// Response changes a buffered pass-through answer, body = after the
	// response header, addresses already rewritten. The result may be body
	// itself, changed in place.
	Response(key, version int16, body []byte) ([]byte, error)
}

// framePeeker is optionally implemented by a requestHandler: concerns says,
// from a whole frame, whether handle is needed at all. When it isn't, the frame
// is passed on at once, without waiting for the answers before it, so that
// pipelined requests for ordinary topics stay pipelined.
type framePeeker interface {
	Concerns(hdr protocol.RequestHeader, frame []byte) bool
}

// topicsVersioner is optionally implemented by a requestHandler: the number
// changes when the set of mirror topics does. A Fetch that was passed on may
// wait for long, and its topic may have become a mirror topic meanwhile: its
// answer is then buffered and given to response, which refuses it (M3).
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

func (p *Proxy) topicsVersion() uint64 {
	if v, ok := p.handler.(topicsVersioner); ok {
		return v.TopicsVersion()
	}
	return 0
}

// noHandler passes everything through: a destination without mirrors.
type noHandler struct{}

func (noHandler) Takes(protocol.RequestHeader) bool                { return false }
func (noHandler) Handle(x virtual.Exchange)                        { x.Forward() }
func (noHandler) Response(_, _ int16, body []byte) ([]byte, error) { return body, nil }
