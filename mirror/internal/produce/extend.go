package produce

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Log is a handle for appending single batches to one partition of the destination. The instance that mirrors the partition uses it while
// normal copying is halted, such as in a recovery or a failover.
type Log struct {
	Pool      *conns.Pool
	Leader    conns.Leader
	Topic     string
	Partition int32
	Compacted bool
	Timeout   time.Duration
}

// Extend appends a batch that is ready for the destination, and returns the base offset that the broker has given the batch. end is the
// expected end offset of the broker's log. The caller must not hold a connection from l.Pool.
//
// The batch's header has a generation number, by which Lockstep tells one attempt's batches from another's. After an error, the batch may
// be missing, or may have landed at the wrong offset. So the caller must write no further batch with that number.
func (l Log) Extend(ctx context.Context, end int64, raw protocol.Batch) (base int64, err error) {
	var appendErr error
	err = l.Pool.With(ctx, l.Leader.Addr, func(c *kconn.Conn) error {
		if appendErr == nil {
			// The pool retries after a broken connection. But a batch must not be sent twice into one range of the log, that is, with the
			// same generation number in its header (H2).
			base, appendErr = SendOne(ctx, c, l.Leader, l.Topic, l.Partition, raw, l.Timeout)
		}
		return appendErr
	})
	// A lower offset means that the destination has lost the end of its log.
	lostEnd := base < end
	// A higher offset means that another batch was appended in between. Lockstep hides that batch's records from clients, so they matter
	// only on a compacted topic. The log cleaner could then keep a hidden record, and remove the visible record with the same key (H1).
	hiddenBetween := base > end && l.Compacted
	if err == nil && (lostEnd || hiddenBetween) {
		err = fmt.Errorf("a batch was appended at offset %d, not %d: another writer is at work, or the destination lost its end", base, end)
	}
	return base, err
}
