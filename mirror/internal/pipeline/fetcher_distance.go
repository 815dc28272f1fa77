package pipeline

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

const (
	// rttSamples is the number of responses after which a long round-trip time is trusted. A busy broker may have delayed the first
	// responses.
	rttSamples = 5
	// If the round-trip time exceeds FarAway by the factor surelyFar, a single response is enough to classify the broker as distant.
	surelyFar = 4
	// maxProbes and maxProbeTime limit the number and the total time of the small requests that measure a broker's round-trip time.
	// Fetching a backlog waits for those requests.
	maxProbes    = 16
	maxProbeTime = 300 * time.Millisecond
)

// brokerDistance classifies a source broker as near, far or not yet known, from the round-trip times of one connection. A far broker is
// read over several connections.
type brokerDistance struct {
	responses int
	near, far bool
}

// update classifies the broker after a response, and reports whether the result has changed. rtt is the connection's shortest round trip.
// One quick response proves that the broker is near. A far broker gets more connections, but slow responses may only mean an overload,
// which more connections would make worse. So a broker is classified as far only if the caller needs more connections (needed), for a
// backlog or for a topic that zero_loss protects.
func (d *brokerDistance) update(rtt, farAway time.Duration, needed bool) (changed bool) {
	was := *d
	d.responses++
	switch {
	case rtt <= farAway:
		d.near = true
		d.far = false
	case needed && (d.responses >= rttSamples || rtt > surelyFar*farAway):
		d.far = true
	}
	return d.near != was.near || d.far != was.far
}

// probeRTT sends small requests to improve c.RTT, the connection's shortest round trip, which may be long only because the broker was busy.
// It stops when c.RTT is within the threshold (near), or at the maximum number of requests (most). It also stops when two requests in a row
// take about as long as c.RTT, because distance delays all responses alike, and load does not. probeRTT closes the connection at an error.
func probeRTT(ctx context.Context, c *kconn.Conn, near time.Duration, most int) error {
	for alike, began := 0, time.Now(); most > 0 && alike < 2; most-- {
		if c.RTT() <= near {
			break // One quick response proves that the broker is near.
		}
		if time.Since(began) >= maxProbeTime {
			break // The caller's real requests must not wait any longer.
		}
		shortest := c.RTT()
		sent := time.Now()
		if _, err := c.Request(ctx, kmsg.NewPtrApiVersionsRequest()); err != nil {
			c.Close()
			return err
		}
		alike++
		if (time.Since(sent) - shortest).Abs() > shortest/10 {
			alike = 0
		}
	}
	return nil
}

// updateDistance is called after each response. It finds out whether the broker is distant, because a distant broker is read over several
// connections. It may send extra requests to measure the round-trip time. It never does so for partitions that zero_loss protects, because
// their clients would have to wait.
func (f *fetcher) updateDistance(ctx context.Context, c *kconn.Conn, dist *brokerDistance) error {
	protected := f.level == priority.Protected
	backlog := f.behind || f.responseBytes >= smallResponseBytes // The last response has left records on the source, or was large.
	// A backlog is read over more connections if the broker is distant, so measure the round-trip time with a few small requests. That is
	// skipped if this connection has already classified the broker, or if another connection has classified it as distant.
	needsDistance := backlog && !protected
	known := dist.near || dist.far
	if needsDistance && !known && !f.ws.isFar(f.broker) {
		if err := probeRTT(ctx, c, f.ws.Tuning.FarAway, maxProbes); err != nil {
			return err
		}
	}
	if dist.update(c.RTT(), f.ws.Tuning.FarAway, protected || backlog) {
		f.ws.SetFar(f.broker, dist.far)
	}
	return nil
}

func (ws *Workers) isFar(broker int32) bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return ws.far[broker]
}
