package pipeline

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Stretch is the physical range [From, To) that another writer has filled. The mirrored batch after it begins at
// virtual offset V.
type Stretch struct{ From, To, V int64 }

// Offsets between two mirrored batches raise the alarm that somebody writes past the proxy. But the coordinator also
// aborts the transactions that clients have left behind when they moved to the other cluster, and writes its markers
// into a log that is mirrored again by then. Those are harmless, so a short stretch is read before it counts.
const (
	fewMarkers  = 8
	examineWait = time.Second // the owner's other jobs wait meanwhile
)

// intruded takes a stretch that this owner has not written. mu is held.
func (p *Pipeline) intruded(s *Stretch) {
	p.foreign = s
	if p.unexamined != nil || s.To-s.From > fewMarkers {
		p.countIntruder(s)
		return
	}
	p.unexamined = s
	p.wake()
}

func (p *Pipeline) countIntruder(s *Stretch) {
	p.met.Foreign.Inc()
	p.slog.Warn("something else was written into the mirrored partition", "from", s.From, "to", s.To)
}

// countUnexamined counts a stretch that a stop has overtaken. A needless alarm is better than a missed one. mu is held.
func (p *Pipeline) countUnexamined() {
	if p.unexamined != nil {
		p.countIntruder(p.unexamined)
		p.unexamined = nil
	}
}

// examine counts the stretch unless it is known to hold only markers.
func (p *Pipeline) examine(ctx context.Context) error {
	p.mu.Lock()
	s, dst := p.unexamined, p.dst
	p.unexamined = nil
	p.mu.Unlock()
	if s == nil {
		return nil
	}
	ctx, cancel := transit.WithTimeout(ctx, examineWait)
	defer cancel()
	var markers int64
	err := p.ws.DestPool.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		markers = 0
		return conns.ReadBatches(ctx, c, dst.Of(p.topic, p.partition), s.From, s.To, func(b protocol.Batch) error {
			if b.IsControl() {
				markers++
			}
			return nil
		})
	})
	if err != nil || markers < s.To-s.From {
		p.countIntruder(s)
	}
	return nil
}
