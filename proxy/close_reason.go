package proxy

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// CloseReason says why a client connection ended. It is the word in the log
// and the label of lockstep_closed_connections_total.
type CloseReason uint8

// The reasons, in no order.
const (
	ReasonClientEOF           CloseReason = iota // the client closed, or its connection broke
	ReasonBrokerEOF                              // the broker closed, or its connection broke
	ReasonFrameTooLarge                          // a frame above limits.max_frame_bytes
	ReasonBadFrame                               // the client sent something that is no Kafka frame
	ReasonLooksLikeTLS                           // a TLS hello on a plaintext listener
	ReasonLooksLikeHTTP                          // an HTTP request
	ReasonUnknownAPI                             // an API key or version that was not advertised
	ReasonSlowConsumer                           // the client took next to nothing of what waits for it for limits.idle_timeout
	ReasonIdle                                   // no request for limits.idle_timeout
	ReasonStalledFrame                           // a request was begun, and too little of it came within limits.stalled_frame_timeout
	ReasonHandshakeTimeout                       // no first request, or no swapped login, within limits.handshake_timeout
	ReasonConnectFailed                          // no broker could be reached for this connection
	ReasonDraining                               // Lockstep shuts down
	ReasonAcks0Refused                           // a refused produce that has no answer (acks=0)
	ReasonProtocolError                          // the broker sent something that answers no request, or can't be understood
	ReasonViewStale                              // the ledger view is too old to serve a mirror topic, or moved under an answer
	ReasonMaxConnections                         // above limits.max_connections
	ReasonMaxConnectionsPerIP                    // above limits.max_connections_per_ip
	ReasonLooksLikePlaintext                     // a plaintext client on a TLS listener
	ReasonTLSHandshake                           // the TLS handshake failed
	ReasonUnknownSNI                             // a TLS hello without a server name, or with one that is not the listener's
	ReasonBadProxyHeader                         // a PROXY protocol header that is broken, missing where required, or not expected
	ReasonMemory                                 // it held memory for too long while others waited for some (limits.proxy_memory)
	ReasonMaxAge                                 // it was open for limits.max_connection_age
	ReasonInternal                               // a fault of Lockstep
	ReasonSwitched                               // its front leads elsewhere now
	ReasonLoginTrial                             // an operator has its login tried at the other cluster
	ReasonLoginRefused                           // Lockstep verifies its login, which is wrong or missing, or whose user has been removed
	ReasonBrokerLoginFailed                      // Lockstep could not log in at the broker for its user
	ReasonCertificateRemoved                     // the authority of its certificate is no longer trusted, or broker_certificate has another subject
	numReasons
)

var reasonWords = [numReasons]string{
	"client_eof", "broker_eof", "frame_too_large", "bad_frame", "looks_like_tls", "looks_like_http", "unknown_api",
	"slow_consumer", "idle", "stalled_frame", "handshake_timeout", "connect_failed", "draining", "acks0_refused",
	"protocol_error", "view_stale", "max_connections", "max_connections_per_ip", "looks_like_plaintext", "tls_handshake",
	"unknown_sni", "bad_proxy_header", "memory", "max_age", "internal", "switched", "login_trial", "login_refused", "broker_login_failed",
	"certificate_removed",
}

func (r CloseReason) String() string {
	if r < numReasons {
		return reasonWords[r]
	}
	return "internal"
}

// expected reasons are part of normal life and logged at debug level.
func (r CloseReason) expected() bool {
	switch r {
	case ReasonClientEOF, ReasonBrokerEOF, ReasonIdle, ReasonDraining, ReasonMaxAge, ReasonSwitched, ReasonLoginTrial:
		return true
	}
	return false
}

var errMemory = errors.New("the client takes an answer too slowly while others wait for memory: " +
	"raise limits.proxy_memory, or lower limits.fetch_upstream_max_bytes")

// closeLog keeps the log readable when thousands of clients retry. It allows one warning per reason every ten seconds,
// and counts the other lines, which go to debug level. The metric counts all of them.
type closeLog struct {
	last    atomic.Int64 // unix nanoseconds of the last warning
	skipped atomic.Int64
}

const closeLogEvery = 10 * time.Second

// level returns the log level for a connection that closes now. With a warning, it also returns how many lines went to
// debug level since the last one.
func (c *closeLog) level(r CloseReason, now time.Time) (level slog.Level, skipped int64) {
	if r.expected() {
		return slog.LevelDebug, 0
	}
	return c.next(now)
}

// next is level for any line that is worth a warning.
func (c *closeLog) next(now time.Time) (level slog.Level, skipped int64) {
	last := c.last.Load()
	if now.UnixNano()-last < int64(closeLogEvery) || !c.last.CompareAndSwap(last, now.UnixNano()) {
		c.skipped.Add(1)
		return slog.LevelDebug, 0
	}
	return slog.LevelWarn, c.skipped.Swap(0)
}

// reasonOf returns the reason for a close that a handler asks for.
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

// invitesRetry reports whether the client has done nothing wrong, and another connection may work. A broker that closes in
// order may mean that the client lacks a login, and the client must hear that as it was said.
func (r CloseReason) invitesRetry(err error) bool {
	switch r {
	case ReasonConnectFailed, ReasonBrokerLoginFailed, ReasonSwitched, ReasonDraining, ReasonViewStale, ReasonCertificateRemoved:
		return true
	}
	return r == ReasonBrokerEOF && err != nil
}
