package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
)

// PutTrim is a function that stores in the ledger the log start that a client has set with DeleteRecords. It doesn't block, and calls done
// on any goroutine when the write has ended.
type PutTrim func(k partkey.Key, t trimnote.Trim, done func(error))

// shownStart returns the log start that clients see. The last parameter is the start according to the remaining records, and is normally
// the result. But a client may have sent DeleteRecords for an offset that has no record. That offset is then stored in the ledger, and is
// the result. shownStart fails if that ledger entry can't be read.
func (h *Handlers) shownStart(k partkey.Key, c *partitionIndex, r *ledger.PartitionState, physical, derived int64) (int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.trimID == "" { // The partition's key in the ledger is built only once, because every Fetch needs it.
		c.trimID = ledger.PartitionKey(k.Topic, k.Partition)
	}
	trim, err := trimnote.Subject.Shared(h.notes, c.trimID)
	return trim.Start(r, physical, derived), err
}

// startKnown returns the client-visible log start if it is known without a read.
func (h *Handlers) startKnown(k partkey.Key, p *ledger.Partition, physical int64) (int64, bool) {
	c := h.indexes.get(k, p)
	v, ok := c.startKnown(p, physical)
	v, err := h.shownStart(k, c, p.Record, physical, v)
	return v, ok && err == nil
}
