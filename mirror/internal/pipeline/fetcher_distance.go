package pipeline

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

const (
	// settled is the number of answers after which a long round trip is believed. A busy broker may have delayed the
	// first ones.
	settled = 5
	// A round trip of surelyFar times FarAway is believed at once.
	surelyFar = 4
	// soundings and soundFor bound the small requests that a backlog waits for, while its broker's distance is in doubt.
	soundings = 16
	soundFor  = 300 * time.Millisecond
)

// distance is what one connection has found out about its broker.
type distance struct {
	answers   int
	near, far bool
}

// learn takes the connection's shortest round trip after an answer, and reports whether there is news. One quick answer
// proves that a broker is near. Slow ones may only mean that it is overloaded, which more connections would make worse.
// So it counts as far only if those are needed, by a backlog or by a protected topic.
func (d *distance) learn(rtt, farAway time.Duration, needed bool) (news bool) {
	was := *d
	d.answers++
	switch {
	case rtt <= farAway:
		d.near = true
		d.far = false
	case needed && (d.answers >= settled || rtt > surelyFar*farAway):
		d.far = true
	}
	return d.near != was.near || d.far != was.far
}

// sound finds out whether c.RTT, the connection's shortest round trip, is above near only because the broker was busy. Distance delays
// all responses alike, and load does not. So it sends small requests until one is quick, or two in a row take about as long as the
// shortest. It sends no more than most of them, and closes the connection at an error.
func sound(ctx context.Context, c *kconn.Conn, near time.Duration, most int) error {
	for alike, began := 0, time.Now(); most > 0 && alike < 2; most-- {
		if c.RTT() <= near {
			break // One quick response proves that the broker is near.
		}
		if time.Since(began) >= soundFor {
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

// learnDistance is called after each response, and finds out whether the broker is far, and so gets further connections. Partitions that
// zero_loss protects never wait for a measurement, because their clients would wait too.
func (f *fetcher) learnDistance(ctx context.Context, c *kconn.Conn, way *distance) error {
	protected := f.level == priority.Protected
	backlog := f.behind || f.brought >= trickleBytes // The last response has left records on the source, or was large.
	// Small requests measure the round trip if a backlog depends on it. That is needless once this connection has found the broker
	// near or far, or another connection has found it far.
	needsDistance := backlog && !protected
	known := way.near || way.far
	if needsDistance && !known && !f.ws.isFar(f.broker) {
		if err := sound(ctx, c, f.ws.Tuning.FarAway, soundings); err != nil {
			return err
		}
	}
	if way.learn(c.RTT(), f.ws.Tuning.FarAway, protected || backlog) {
		f.ws.SetFar(f.broker, way.far)
	}
	return nil
}

func (ws *Workers) isFar(broker int32) bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return ws.far[broker]
}
