package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// tcpWindowEstimate holds measurements that show whether a small TCP window, rather than the bandwidth, limits fetching from a source
// broker. The status warns of such a window. If the window is the limit, each connection keeps its throughput when more connections are
// added.
type tcpWindowEstimate struct {
	// window is the estimated TCP window: the most bytes that one connection has lately received in a round trip.
	window tcpwindow.Window
	// keptRate is the share of recent responses that reached the best throughput although many connections were busy.
	keptRate   float64
	measuredAt time.Time
}

// estimateLifetime is how long the estimate of a broker's TCP window stays valid without a new measurement. Responses are measured only
// while the mirror lags, so a longer gap means that the mirror has caught up.
const estimateLifetime = 10 * time.Second

// observeResponse updates the estimate of the broker's TCP window with one response's size and duration. Call it only if the broker had the
// records ready, because the duration must not include a long poll. mu is held.
func (l *link) observeResponse(bytes int, took, rtt time.Duration, now time.Time) {
	const weight, slack = 1.0 / 32, 1.3
	if now.Sub(l.measuredAt) > estimateLifetime {
		l.tcpWindowEstimate = tcpWindowEstimate{}
	}
	l.measuredAt = now
	if perTrip(bytes, took, rtt) > l.window.Bytes {
		l.window = tcpwindow.Window{Bytes: perTrip(bytes, took, rtt), RoundTrip: rtt}
	}
	if l.inUse() < farLanes/2 || bytes < l.window.Bytes*3/2 {
		// Too few connections are busy, or the response is too small for the TCP window to have delayed it.
		return
	}
	expected := float64(bytes)/float64(l.window.Bytes) + 1
	l.keptRate *= 1 - weight
	if took.Seconds() < expected*slack*rtt.Seconds() {
		l.keptRate += weight
	}
}

// limitingTCPWindow returns the TCP window if that window limits the copying of a backlog from the source broker. The status shows the
// window in a warning.
func (l *link) limitingTCPWindow(now time.Time) (none tcpwindow.Window) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.keptRate < 0.8:
		// Connections have often slowed down when many were busy. So the bandwidth may be the limit, rather than the TCP window.
		return none
	case now.Sub(l.measuredAt) > estimateLifetime:
		return none // No response has been measured lately, so the backlog is over.
	case l.window.Bytes < 2*laneBytes:
		return none // Real TCP windows are hardly ever this small, so the bandwidth may be the limit.
	case l.window.Bytes > tcpwindow.Small:
		return none // So large a window is not worth a warning.
	}
	return l.window
}
