package pipeline

import (
	"context"
	"errors"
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
// But the offsets in between are read first, because two kinds of batches are harmless:
//   - Abort markers. Clients can leave open transactions on a cluster when they move away, and the coordinator may abort those after a
//     failback has made the log a copy.
//   - The mirror's own delayed writes, from before a lost connection, an election or a change of instances. They have a stamp.

// examineWait is the timeout for reading such a range, because the other work of the partition's goroutine waits meanwhile.
const examineWait = time.Second

var errDirectWrite = errors.New("a client has written the batch")

// handleForeignRange has the partition's goroutine read a range of the destination's log that the pipeline didn't write. mu is held.
func (p *Pipeline) handleForeignRange(s *ForeignRange) {
	p.foreign = s
	if waiting := p.unexamined; waiting != nil {
		// The mirror's batches between the two ranges do no harm.
		s = &ForeignRange{From: min(waiting.From, s.From), To: s.To, V: s.V}
	}
	p.unexamined = s
	p.wake()
}

func (p *Pipeline) countForeignWrite(s *ForeignRange) {
	p.met.Foreign.Inc()
	p.slog.Warn("something else was written into the mirrored partition", "from", s.From, "to", s.To)
}

// countUnexamined is called at a failover. If offsets that the mirror didn't write still wait to be checked, it reports them as a direct
// write to the brokers. They may be harmless, but a needless alarm is better than a missed one. mu is held.
func (p *Pipeline) countUnexamined() {
	if p.unexamined != nil {
		p.countForeignWrite(p.unexamined)
		p.unexamined = nil
	}
}

// examine reads p.unexamined. Unless the range proves harmless, examine reports it as a direct write to the brokers.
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
	err := p.ws.DestPool.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		return conns.ReadBatches(ctx, c, dst.Target(p.topic, p.partition), s.From, s.To, func(b protocol.Batch) error {
			_, stamped := b.ReadStamp()
			if stamped || b.IsControl() {
				return nil
			}
			return errDirectWrite
		})
	})
	if err != nil {
		p.countForeignWrite(s)
	}
	return nil
}
