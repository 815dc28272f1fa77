package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// tcpWindowEstimate holds measurements that show whether a small TCP window, rather than the bandwidth, limits fetching from a source
// broker. The status warns of such a window. If the window is the limit, each connection keeps its throughput when more connections are
// added.
type tcpWindowEstimate struct {
	window tcpwindow.Window // the best throughput of one connection during this backlog
	// keptRate is the share of recent responses that reached the best throughput although many connections were busy.
	keptRate   float64
	measuredAt time.Time
}

// estimateLifetime is how long the measurements stay valid without a new measured response. After that, the backlog counts as over.
const estimateLifetime = 10 * time.Second

// observeResponse adds a response to the estimate. The broker must not have waited for the response's records. mu is held.
func (l *link) observeResponse(bytes int, took, rtt time.Duration, now time.Time) {
	const weight, slack = 1.0 / 32, 1.3
	if now.Sub(l.measuredAt) > estimateLifetime {
		l.tcpWindowEstimate = tcpWindowEstimate{}
	}
	l.measuredAt = now
	if perTrip(bytes, took, rtt) > l.window.Bytes {
		l.window = tcpwindow.Window{Bytes: perTrip(bytes, took, rtt), RoundTrip: rtt}
	}
	if l.behind+l.lent < farLanes/2 || bytes < l.window.Bytes*3/2 {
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
		return none // Too few responses have kept their throughput beside other connections, so the bandwidth may be the limit.
	case now.Sub(l.measuredAt) > estimateLifetime:
		return none // No response has been measured lately, so the backlog is over.
	case l.window.Bytes < 2*laneBytes:
		return none // Socket buffers hardly limit a connection to so little, so the bandwidth may be the limit.
	case l.window.Bytes > tcpwindow.Small:
		return none // So large a window is not worth a warning.
	}
	return l.window
}
