package pipeline

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// ForeignRange is a range of a mirrored partition on the destination that somebody other than the mirror has written. [From, To) are the
// destination broker's offsets. The mirrored batch after the range begins at source offset V.
type ForeignRange struct{ From, To, V int64 }

// Unexpected offsets between two mirrored batches raise the alarm that somebody writes directly to the brokers. But they can be harmless
// markers. Clients may leave open transactions behind when they move to the other cluster. The coordinator aborts those later, and writes
// the markers into a log that is mirrored again by then. So a range of at most fewMarkers offsets is read before it raises the alarm.
const (
	fewMarkers = 8
	// examineWait is the timeout for reading such a range, because the other work of the partition's goroutine waits meanwhile.
	examineWait = time.Second
)

// handleForeignRange handles a range of the log that another writer has filled. A short range is read first, because it may contain only
// markers. A long range is counted and logged as a foreign write at once. mu is held.
func (p *Pipeline) handleForeignRange(s *ForeignRange) {
	p.foreign = s
	if p.unexamined != nil || s.To-s.From > fewMarkers {
		p.countForeignWrite(s)
		return
	}
	p.unexamined = s
	p.wake()
}

func (p *Pipeline) countForeignWrite(s *ForeignRange) {
	p.met.Foreign.Inc()
	p.slog.Warn("something else was written into the mirrored partition", "from", s.From, "to", s.To)
}

// countUnexamined counts a range as a foreign write if a failover came before the range was examined. A needless alarm is better than a
// missed one. mu is held.
func (p *Pipeline) countUnexamined() {
	if p.unexamined != nil {
		p.countForeignWrite(p.unexamined)
		p.unexamined = nil
	}
}

// examine reads the unexamined range, and counts it as a foreign write unless it is known to contain only markers.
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
		return conns.ReadBatches(ctx, c, dst.Target(p.topic, p.partition), s.From, s.To, func(b protocol.Batch) error {
			if b.IsControl() {
				markers++
			}
			return nil
		})
	})
	if err != nil || markers < s.To-s.From {
		p.countForeignWrite(s)
	}
	return nil
}
