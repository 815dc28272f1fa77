package produce

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Log is a partition that its owner appends to while the pipeline is halted.
type Log struct {
	Pool      *conns.Pool
	Leader    conns.Leader
	Topic     string
	Partition int32
	Compacted bool
	Timeout   time.Duration
}

// Extend appends a batch that is ready for the destination, and returns where it has landed. end is the offset at which the broker's log
// should end. After an error the batch's generation must be given up. The caller must not hold a connection.
func (l Log) Extend(ctx context.Context, end int64, raw protocol.Batch) (base int64, err error) {
	var unsure error
	err = l.Pool.With(ctx, l.Leader.Addr, func(c *kconn.Conn) error {
		if unsure == nil { // the pool tries again, but a generation must not get a batch twice (H2)
			base, unsure = One(ctx, c, l.Leader, l.Topic, l.Partition, raw, l.Timeout)
		}
		return unsure
	})
	// A lower offset means that the destination has lost the end of its log.
	lostEnd := base < end
	// A higher offset means that another batch has landed in between, whose records Lockstep hides from clients. That matters only on a
	// compacted topic, whose cleaner could keep a hidden record and remove the visible one with the same key (H1).
	hiddenBetween := base > end && l.Compacted
	if err == nil && (lostEnd || hiddenBetween) {
		err = fmt.Errorf("a batch was appended at offset %d, not %d: another writer is at work, or the destination lost its end", base, end)
	}
	return base, err
}
