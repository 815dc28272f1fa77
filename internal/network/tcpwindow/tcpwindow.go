// Package tcpwindow estimates how a broker's socket buffers limit the throughput of one connection with a long round trip.
package tcpwindow

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/cost"
)

// Setting is the broker config that gives the socket's send buffer a fixed size, unless its value is -1.
const Setting = "socket.send.buffer.bytes"

// Default is Kafka's default value for [Setting].
const Default = 100 << 10

// These are the numbers of bytes that a broker on Linux sends in one round trip. Stock applies with TLS and the default send buffer size.
// Tuned applies if socket.send.buffer.bytes is -1. docs/internals/benchmarking.md says how they were measured.
const (
	Stock = 128 << 10
	Tuned = 3 << 20
)

// Small is the size up to which a TCP window counts as small. If a small window limits the throughput, Lockstep fetches over additional
// connections. It also warns the operator that the window is too small for the distance.
const Small = 768 << 10

// Window is an estimate of a broker connection's TCP window: the bytes that the connection carries in each round trip, with the round-trip
// time. Together they limit the connection's throughput. The zero value means that the window is unknown.
type Window struct {
	Bytes     int
	RoundTrip time.Duration
}

// Of estimates the TCP window of a broker that has the given value for [Setting].
func Of(setting int64, roundTrip time.Duration) Window {
	if setting <= 0 {
		return Window{Tuned, roundTrip}
	}
	return Window{int(min(setting*Stock/Default, Tuned)), roundTrip}
}

func (w Window) rate() string { return cost.Size(float64(w.Bytes)/w.RoundTrip.Seconds()) + "/s" }

func (w Window) String() string {
	return fmt.Sprintf("one connection carries about %s at a round trip of %d ms", w.rate(), w.RoundTrip.Milliseconds())
}

// Remedy returns a complete sentence that advises the operator how to raise the throughput.
func (w Window) Remedy() string {
	return fmt.Sprintf("To let it carry up to %s, set %s=-1 on the source's brokers and restart them.",
		Window{Tuned, w.RoundTrip}.rate(), Setting)
}
