package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Offsets between two mirrored batches raise the alarm that somebody writes past the proxy. But the coordinator also
// aborts the transactions that clients have left behind at a switch, and writes its markers into a log that is mirrored
// again by then. Those are harmless, so a short stretch is read before it counts.
const (
	fewMarkers  = 8
	examineWait = time.Second // the partition's other jobs wait meanwhile
)

// intruded takes a stretch that this owner has not written. mu is held.
func (p *pipeline) intruded(s *stretch) {
	p.met.past.unread.Store(s)
	if p.unexamined != nil || s.to-s.from > fewMarkers {
		p.countIntruder(s)
		return
	}
	p.unexamined = s
	p.wake.wake()
}

func (p *pipeline) countIntruder(s *stretch) {
	p.met.foreign.Inc()
	p.slog.Warn("something else was written into the mirrored partition", "from", s.from, "to", s.to)
}

// countUnexamined counts a stretch that a stop has overtaken. A needless alarm is better than a missed one. mu is held.
func (p *pipeline) countUnexamined() {
	if p.unexamined != nil {
		p.countIntruder(p.unexamined)
		p.unexamined = nil
	}
}

// examine counts the stretch unless it is known to hold only markers.
func (p *running) examine(ctx context.Context) error {
	p.mu.Lock()
	s, dst := p.unexamined, p.dst
	p.unexamined = nil
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, examineWait)
	defer cancel()
	var markers int64
	err := p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		markers = 0
		return conns.ReadBatches(ctx, c, dst.Of(p.topic, p.partition), s.from, s.to, func(b protocol.Batch) error {
			if b.IsControl() {
				markers++
			}
			return nil
		})
	})
	if err != nil || markers < s.to-s.from {
		p.countIntruder(s)
	}
	return nil
}
