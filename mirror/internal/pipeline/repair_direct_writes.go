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

// If a batch lands at a higher offset than expected, somebody may be writing directly to the destination's brokers, which raises an alarm.
// But the offsets in between may be harmless abort markers. Clients can leave open transactions on a cluster when they move away, and the
// coordinator may abort those after a failback has made the log a copy. So if at most fewMarkers offsets lie in between, they are read
// first, and raise no alarm if all are markers.
const (
	fewMarkers = 8
	// examineWait is the timeout for reading such a range, because the other work of the partition's goroutine waits meanwhile.
	examineWait = time.Second
)

// handleForeignRange handles a range of the destination's log that the mirror didn't write. A long range is logged and counted in the
// metrics at once. A short range is read first, because it may contain only harmless transaction markers. mu is held.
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

// countUnexamined is called at a failover. If offsets that the mirror didn't write still wait to be checked, it reports them as a direct
// write to the brokers. They may be harmless markers, but a needless alarm is better than a missed one. mu is held.
func (p *Pipeline) countUnexamined() {
	if p.unexamined != nil {
		p.countForeignWrite(p.unexamined)
		p.unexamined = nil
	}
}

// examine reads p.unexamined, a short range of the destination's log that the mirror didn't write. Unless the range proves to contain only
// transaction markers, examine reports it as a direct write to the brokers.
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
