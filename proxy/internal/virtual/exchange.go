package virtual

import (
	"errors"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Exchange is one client request that Lockstep answers itself, or inspects before it passes it on. It starts when all
// earlier requests on the connection are answered. Later requests wait until it ends.
//
// All calls and callbacks run on the connection's event loop, so they must not block and need no lock. An exchange ends
// with exactly one of Reply, ReplyNothing, Forward and Close; later calls do nothing. If the connection closes first,
// the exchange ends, its timers are cancelled, and each outstanding Ask callback gets ErrExchangeOver once.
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
	// Release frees the buffer of a body that a callback got. Nothing may use the body afterwards. Releasing nil or a
	// released body does nothing. A buffer otherwise lives until the exchange ends, so a handler that asks often must
	// release to hold only about two answers.
	Release(body []byte)
	// UpstreamVersion returns the versions of an API that both Lockstep and this connection's broker support.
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

// ErrTopicsMoved means that an answer holds physical offsets of a topic that has since become a mirror topic.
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

// Fronter is implemented by an exchange that knows its listener. Front names the mirror whose front that is, or is empty.
type Fronter interface{ Front() string }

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

// Ask sends a request on the client's connection and gives cb the decoded answer. If that fails, it closes the connection.
func Ask[R kmsg.Response](x Exchange, req kmsg.Request, cb func(R)) { ask(x, req, cb) }
