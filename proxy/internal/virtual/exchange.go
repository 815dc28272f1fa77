package virtual

import (
	"errors"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Exchange is one *handled* client request (handled_*.go): one that Lockstep
// answers itself, or looks into before it passes it on. It starts when every
// request before it on this connection is answered; client frames behind it
// wait until it ends.
//
// All calls and all callbacks run on the connection's event loop: nothing may
// block, and nothing needs a lock. An exchange ends with exactly one of Reply,
// ReplyNothing, Forward and Close; later calls are no-ops. When the connection
// goes away first, each outstanding Ask callback is called once with
// errExchangeOver, timers are cancelled, and whatever the callback then does
// on the exchange is a no-op.
type Exchange interface {
	// Header is the parsed request header.
	Header() protocol.RequestHeader
	// Frame is the whole request without its 4-byte size: header and body. It
	// may be changed in place and lives until the exchange ends.
	Frame() []byte
	// Ask sends req upstream on this client's own, authenticated connection,
	// with the client's client id; the version is req.GetVersion(). cb gets the
	// response's body (after its header, error codes uninterpreted); the body
	// may be changed in place and lives until Release or the end of the
	// exchange. Several may be outstanding: answers come in the order of the calls.
	Ask(req kmsg.Request, cb func(body []byte, err error))
	// AskFrame is Ask with a body encoded by the caller; bufs (everything after
	// the request header) are not kept after the call.
	AskFrame(key, version int16, bufs [][]byte, cb func(body []byte, err error))
	// Release gives back the buffer of an answer, body as cb got it, once the
	// caller and everything that aliases it is done with it; nil and bodies given
	// back before are no-ops. Without it the buffer lives until the exchange ends:
	// who asks often must release, so that one exchange holds about two answers.
	Release(body []byte)
	// UpstreamVersion is the range of versions of an API that both the broker
	// behind this connection speaks and we have reviewed.
	UpstreamVersion(key int16) (minVersion, maxVersion int16, ok bool)
	// Reply answers the client: body is everything after the response header;
	// size, correlation id and header tags are added. bufs may alias Frame and
	// Ask bodies and are not kept after the call. Ends the exchange.
	Reply(body [][]byte)
	// ReplyNothing ends the exchange without an answer (Produce, acks=0).
	ReplyNothing()
	// Forward sends Frame on as it is now and streams its answer (rewritten
	// where a passed-through one would be). Ends the exchange.
	Forward()
	// Close closes the client's connection. Ends the exchange.
	Close(fault Fault, err error)
	// After calls cb on the loop after d unless cancelled or the exchange ended
	// before.
	After(d time.Duration, cb func()) (cancel func())
	// OnEnd calls f once when the exchange has ended in whatever way.
	OnEnd(f func())
	// State is what handlers keep per client connection.
	State() *ConnState
	// BrokerID is the broker this connection's listener stands for, -1 for
	// bootstrap.
	BrokerID() int32
	Log() *slog.Logger
}

// ErrExchangeOver is what Ask callbacks get when the connection went away
// before the answer came.
var ErrExchangeOver = errors.New("connection closed before the broker answered")

// ErrTopicsMoved: an answer with physical offsets of what is a mirror topic by
// now.
var ErrTopicsMoved = errors.New("a topic of this answer became a mirror topic while the request was under way")

// Poster is implemented by exchanges that can be woken from another goroutine:
// f runs on the exchange's event loop, or never when the exchange has ended.
type Poster interface {
	Post(f func())
}

// Addresser is implemented by exchanges that know under which addresses their
// client sees the brokers.
type Addresser interface {
	Advertise(nodeID int32, host string, port int32) (newHost string, newPort int32, ok bool)
}

// Rationer is implemented by an exchange that knows how much memory is left.
type Rationer interface{ Ration(most int32) int32 }

// Fault says why a handler closes a connection. The proxy logs and counts each one
// as the CloseReason of the same name.
type Fault uint8

// The faults that handlers find.
const (
	FaultBadFrame      Fault = iota + 1 // the client's request can't be read
	FaultBrokerEOF                      // the broker's connection ended
	FaultProtocolError                  // the broker's answer can't be read
	FaultAcks0Refused                   // a Produce failed that has no answer to say so
	FaultViewStale                      // the ledger changed during the request
)
