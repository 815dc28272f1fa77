// Package tcpwindow says what a broker's socket buffers let one connection carry over a distance.
package tcpwindow

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/cost"
)

// Setting fixes a broker's send buffer, unless it is -1.
const Setting = "socket.send.buffer.bytes"

// Default is the setting of a stock broker.
const Default = 100 << 10

// These are the bytes in a round trip from a broker on Linux, with the setting's default and TLS, and with -1.
// docs/internals/benchmarking.md says how they were measured.
const (
	Stock = 128 << 10
	Tuned = 3 << 20
)

// Small is the largest window that is worth further fetchers, and a warning.
const Small = 768 << 10

// Window is the bytes that a connection carries in each round trip. The zero value means that none is known.
type Window struct {
	Bytes     int
	RoundTrip time.Duration
}

// Of estimates the window for a value of the setting.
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

// Remedy is a whole sentence.
func (w Window) Remedy() string {
	return fmt.Sprintf("To let it carry up to %s, set %s=-1 on the source's brokers and restart them.",
		Window{Tuned, w.RoundTrip}.rate(), Setting)
}
