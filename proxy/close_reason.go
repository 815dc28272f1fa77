package proxy

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// CloseReason says why a client connection ended. Its string appears in the log, and as the label of lockstep_closed_connections_total.
type CloseReason uint8

// The reasons for closing a connection, in no particular order.
const (
	ReasonClientEOF     CloseReason = iota // the client closed, or its connection broke
	ReasonBrokerEOF                        // the broker closed, or its connection broke
	ReasonFrameTooLarge                    // a frame above limits.max_frame_bytes
	ReasonBadFrame                         // the client sent something that is no Kafka frame
	ReasonLooksLikeTLS                     // a TLS hello on a plaintext listener
	ReasonLooksLikeHTTP                    // an HTTP request
	ReasonUnknownAPI                       // an API key or version that was not advertised
	ReasonSlowConsumer                     // the client read almost none of its buffered responses for limits.idle_timeout
	ReasonIdle                             // no request for limits.idle_timeout
	ReasonStalledFrame                     // too little of a half-sent request arrived within limits.stalled_frame_timeout
	// the first request, or the login that the proxy verifies, did not come within limits.handshake_timeout
	ReasonHandshakeTimeout
	ReasonConnectFailed // no broker could be reached for this connection
	ReasonDraining      // Lockstep shuts down
	ReasonAcks0Refused  // a Produce with acks=0 was refused, and has no response to carry the error
	ReasonProtocolError // the broker sent a response that belongs to no request, or can't be parsed
	// the instance's copy of the ledger is too old to serve a mirrored topic, or has changed while a request waited for its response
	ReasonViewStale
	ReasonMaxConnections      // above limits.max_connections
	ReasonMaxConnectionsPerIP // above limits.max_connections_per_ip
	ReasonLooksLikePlaintext  // a plaintext client on a TLS listener
	ReasonTLSHandshake        // the TLS handshake failed
	ReasonUnknownSNI          // a TLS hello without a server name, or with one that is not the listener's
	ReasonBadProxyHeader      // a PROXY protocol header that is broken, missing where required, or not expected
	// the connection kept memory for too long while others waited for memory (limits.proxy_memory)
	ReasonMemory
	ReasonMaxAge            // the connection was open for limits.max_connection_age
	ReasonInternal          // a fault of Lockstep
	ReasonSwitched          // the front has moved its clients to other broker connections, as in a switch
	ReasonLoginTrial        // an operator has asked to try the client's login at the other cluster
	ReasonLoginRefused      // the login that Lockstep verifies is wrong or missing, or its user has been removed
	ReasonBrokerLoginFailed // Lockstep could not log in at the broker on the client's behalf
	// The CA of the client's certificate is no longer trusted. Or the certificate that the proxy presents to the brokers
	// (broker_certificate) was replaced by one with a different subject.
	ReasonCertificateRemoved
	numReasons
)

var reasonLabels = [numReasons]string{
	"client_eof", "broker_eof", "frame_too_large", "bad_frame", "looks_like_tls", "looks_like_http", "unknown_api",
	"slow_consumer", "idle", "stalled_frame", "handshake_timeout", "connect_failed", "draining", "acks0_refused",
	"protocol_error", "view_stale", "max_connections", "max_connections_per_ip", "looks_like_plaintext", "tls_handshake",
	"unknown_sni", "bad_proxy_header", "memory", "max_age", "internal", "switched", "login_trial", "login_refused", "broker_login_failed",
	"certificate_removed",
}

func (r CloseReason) String() string {
	if r < numReasons {
		return reasonLabels[r]
	}
	return "internal"
}

// expected reports whether the reason is part of normal operation. Such reasons are logged at debug level.
func (r CloseReason) expected() bool {
	switch r {
	case ReasonClientEOF, ReasonBrokerEOF, ReasonIdle, ReasonDraining, ReasonMaxAge, ReasonSwitched, ReasonLoginTrial:
		return true
	}
	return false
}

var errMemory = errors.New("the client takes an answer too slowly while others wait for memory: " +
	"raise limits.proxy_memory, or lower limits.fetch_upstream_max_bytes")

// warnLimiter is a rate limit for one kind of warning in the log. It keeps the log readable when thousands of clients retry. It allows one
// warning every ten seconds. The other lines are counted, and logged at debug level.
type warnLimiter struct {
	last    atomic.Int64 // unix nanoseconds of the last warning
	skipped atomic.Int64
}

const warnInterval = 10 * time.Second

// level returns the level at which to log that a connection has closed for reason r. Expected reasons get debug level. Other reasons get a
// warning, at most once in warnInterval. With a warning, skipped is the number of warnings that were lowered to debug level since the
// previous warning.
func (c *warnLimiter) level(r CloseReason, now time.Time) (level slog.Level, skipped int64) {
	if r.expected() {
		return slog.LevelDebug, 0
	}
	return c.next(now)
}

// next returns the log level for a line that deserves a warning: warning if the rate limit allows one, and otherwise debug. With a warning,
// skipped is the number of lines that went to debug level since the previous warning.
func (c *warnLimiter) next(now time.Time) (level slog.Level, skipped int64) {
	last := c.last.Load()
	if now.UnixNano()-last < int64(warnInterval) || !c.last.CompareAndSwap(last, now.UnixNano()) {
		c.skipped.Add(1)
		return slog.LevelDebug, 0
	}
	return slog.LevelWarn, c.skipped.Swap(0)
}

// reasonOf returns the close reason for a fault that a request handler has reported.
func reasonOf(f virtual.Fault) CloseReason {
	switch f {
	case virtual.FaultBadFrame:
		return ReasonBadFrame
	case virtual.FaultBrokerEOF:
		return ReasonBrokerEOF
	case virtual.FaultProtocolError:
		return ReasonProtocolError
	case virtual.FaultAcks0Refused:
		return ReasonAcks0Refused
	case virtual.FaultViewStale:
		return ReasonViewStale
	}
	return ReasonInternal
}

// invitesRetry reports whether the proxy should close the connection in a way that makes the client retry, such as a TCP reset. That is
// right if the client has done nothing wrong, and a new connection may work.
//
// If the broker has closed in an orderly way, the result is false. A broker may close in that way because the client has not logged in, and
// the proxy must not hide that signal from the client.
func (r CloseReason) invitesRetry(err error) bool {
	switch r {
	case ReasonConnectFailed, ReasonBrokerLoginFailed, ReasonSwitched, ReasonDraining, ReasonViewStale, ReasonCertificateRemoved:
		return true
	}
	return r == ReasonBrokerEOF && err != nil
}
