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
	// A round-trip time above surelyFar times FarAway is trusted at once.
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

// update classifies the broker after a response, by the connection's shortest round trip, and reports whether the result has changed. One
// quick response proves that the broker is near. Slow responses may only mean that the broker is overloaded, which more connections would
// make worse. So the broker counts as far only if needed is set: a backlog or a protected topic needs more connections.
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

// probeRTT finds out whether c.RTT, the connection's shortest round trip, is above near only because the broker was busy. Distance delays
// all responses alike, and load does not. So probeRTT sends small requests until one is quick, or until two in a row take about as long as
// the shortest. The parameter most limits the number of requests. probeRTT closes the connection at an error.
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

// updateDistance is called after each response. It finds out whether the broker is far, because a far broker gets further connections.
// Partitions that zero_loss protects never wait for a measurement, because their clients would wait too.
func (f *fetcher) updateDistance(ctx context.Context, c *kconn.Conn, dist *brokerDistance) error {
	protected := f.level == priority.Protected
	backlog := f.behind || f.responseBytes >= smallResponseBytes // The last response has left records on the source, or was large.
	// Small requests measure the round-trip time if the number of connections for a backlog depends on it. The measurement is skipped if
	// this connection has already classified the broker, or if another connection has classified it as far.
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
