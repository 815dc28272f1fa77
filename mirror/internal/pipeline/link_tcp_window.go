package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// evidence tells a small window from a lack of bandwidth. Only with the first does each connection keep its pace when others join.
type evidence struct {
	window tcpwindow.Window // the best pace of one connection during this backlog
	kept   float64          // the share of the latest answers that have kept that pace beside many others
	heard  time.Time
}

// evidenceFor is the pause between two answers after which a backlog is over.
const evidenceFor = 10 * time.Second

// sawAnswer takes an answer for which the broker had the records at hand. It needs mu.
func (l *link) sawAnswer(bytes int, took, rtt time.Duration, now time.Time) {
	const weight, slack = 1.0 / 32, 1.3
	if now.Sub(l.heard) > evidenceFor {
		l.evidence = evidence{}
	}
	l.heard = now
	if perTrip(bytes, took, rtt) > l.window.Bytes {
		l.window = tcpwindow.Window{Bytes: perTrip(bytes, took, rtt), RoundTrip: rtt}
	}
	if l.behind+l.lent < farLanes/2 || bytes < l.window.Bytes*3/2 { // the window has not held such an answer up
		return
	}
	expected := float64(bytes)/float64(l.window.Bytes) + 1
	l.kept *= 1 - weight
	if took.Seconds() < expected*slack*rtt.Seconds() {
		l.kept += weight
	}
}

// limit returns the TCP window, for a warning in the status, if that is what limits the copying of a backlog from a source broker.
func (l *link) limit(now time.Time) (none tcpwindow.Window) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.kept < 0.8:
		return none // Too few responses have kept their pace beside other connections, so the bandwidth may be the limit.
	case now.Sub(l.heard) > evidenceFor:
		return none // No response has been measured lately, so the backlog is over.
	case l.window.Bytes < 2*laneBytes:
		return none // Socket buffers hardly limit a connection to so little, so the bandwidth may be the limit.
	case l.window.Bytes > tcpwindow.Small:
		return none // So large a window is not worth a warning.
	}
	return l.window
}
