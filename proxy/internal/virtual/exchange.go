package virtual

import (
	"errors"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Exchange is a handler's interface to one client request that Lockstep serves itself, or inspects before forwarding. Through it, the
// handler reads the request, sends its own requests to the broker, and responds to the client. An exchange begins when all earlier requests
// on the connection have their responses. Later requests wait until it ends.
//
// All calls and callbacks run on the connection's event loop, so they must not block and need no lock. An exchange ends with exactly one of
// Reply, ReplyNothing, Forward and Close; later calls do nothing. If the connection closes first, the exchange ends, its timers are
// cancelled, and each outstanding Send callback gets ErrExchangeOver once.
type Exchange interface {
	// Header is the parsed request header.
	Header() protocol.RequestHeader
	// Frame returns the request's header and body, without the 4-byte size. The bytes may be changed in place, and are valid until the
	// exchange ends.
	Frame() []byte
	// Send sends req to the broker on this client's own, authenticated connection, with the client's client id and the version
	// req.GetVersion(). cb gets the response's body without its header; error codes are not interpreted. The body may be changed in place,
	// and is valid until Release or the end of the exchange. Several requests may be outstanding, and their responses arrive in the order
	// of the calls.
	Send(req kmsg.Request, cb func(body []byte, err error))
	// SendFrame is like Send, but the caller encodes the body. bufs is everything after the request header, and is not kept after the call.
	SendFrame(key, version int16, bufs [][]byte, cb func(body []byte, err error))
	// Release frees the buffer of a body that a callback got. Nothing may use the body afterwards. Releasing nil or a released body does
	// nothing. A buffer otherwise lives until the exchange ends, so a handler that sends many requests must release the bodies to keep only
	// about two responses in memory.
	Release(body []byte)
	// UpstreamVersion returns the versions of an API that both Lockstep and this connection's broker support.
	UpstreamVersion(key int16) (minVersion, maxVersion int16, ok bool)
	// Reply sends a response to the client and ends the exchange. body is everything after the response header; Reply adds the size, the
	// correlation id and the header tags. The buffers may alias Frame and the bodies from Send, and are not kept after the call.
	Reply(body [][]byte)
	// ReplyNothing ends the exchange without a response, as for a Produce with acks=0.
	ReplyNothing()
	// Forward sends Frame to the broker with any changes made to it, and ends the exchange. The response is streamed to the client, and is
	// rewritten like the response to any request without a handler.
	Forward()
	// Close closes the client's connection and ends the exchange.
	Close(fault Fault, err error)
	// After calls cb on the event loop after d, unless the timer is cancelled or the exchange ends first.
	After(d time.Duration, cb func()) (cancel func())
	// OnEnd calls f once when the exchange has ended in whatever way.
	OnEnd(f func())
	// State returns the state that the handlers keep for this client connection.
	State() *ConnState
	// BrokerID returns the id of the broker that this connection's listener represents, or -1 for the bootstrap listener.
	BrokerID() int32
	Log() *slog.Logger
}

// ErrExchangeOver is the error that Send callbacks get if the connection closes before the response arrives.
var ErrExchangeOver = errors.New("connection closed before the broker answered")

// ErrBecameMirrorTopic means that a topic became a mirror topic after a request was forwarded. The response then has the broker's
// untranslated offsets for that topic.
var ErrBecameMirrorTopic = errors.New("a topic of this answer became a mirror topic while the request was under way")

// Poster is an optional interface of an Exchange that lets another goroutine continue the handling of a request. Post runs f on the
// exchange's event loop, or never if the exchange has ended.
type Poster interface {
	Post(f func())
}

// Addresser is an optional interface of an Exchange that maps a broker's address to the proxy address that the client must use. Handlers
// use it to rewrite the broker addresses in responses.
type Addresser interface {
	Advertise(nodeID int32, host string, port int32) (newHost string, newPort int32, ok bool)
}

// FrontNamer is an optional interface of an Exchange that identifies the front through which the request came. Front returns the name of
// the front's mirror, or "" if the listener is not a front.
type FrontNamer interface{ Front() string }

// MemoryLimiter is an optional interface of an [Exchange], which represents one client request. LimitBytes lowers the size of a fetch from
// the broker to fit the memory that the proxy has left.
type MemoryLimiter interface{ LimitBytes(most int32) int32 }

// Fault is the reason for which a request handler closes a client's connection, such as an unreadable request. The proxy logs and counts
// each fault as the CloseReason of the same name.
type Fault uint8

// The faults that handlers find.
const (
	FaultBadFrame      Fault = iota + 1 // the client's request can't be read
	FaultBrokerEOF                      // the broker's connection ended
	FaultProtocolError                  // the broker's response can't be read
	FaultAcks0Refused                   // a Produce with acks=0 failed, and has no response that could carry the error
	FaultViewStale                      // the ledger changed during the request
)

// SendRequest sends a request to the broker on the client's connection, and passes the decoded response to cb. If that fails, it closes the
// connection.
func SendRequest[R kmsg.Response](x Exchange, req kmsg.Request, cb func(R)) { sendRequest(x, req, cb) }
