package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
)

// PutTrim stores a trim without blocking, and then calls done on any goroutine.
type PutTrim func(k partkey.Key, t trimnote.Trim, done func(error))

// shownStart returns the log start that clients see, which a client may have set in a hole. derived is the one that the
// records give. It fails if the note can't be read.
func (h *Handlers) shownStart(k partkey.Key, c *chart, r *ledger.PartitionState, physical, derived int64) (int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.trimID == "" { // kept, because each Fetch asks
		c.trimID = ledger.PartitionKey(k.Topic, k.Partition)
	}
	trim, err := trimnote.Subject.Shared(h.notes, c.trimID)
	return trim.Start(r, physical, derived), err
}

// startKnown returns the virtual log start if it is known without a read.
func (h *Handlers) startKnown(k partkey.Key, p *ledger.Partition, physical int64) (int64, bool) {
	c := h.atlas.chart(k, p)
	v, ok := c.startKnown(p, physical)
	v, err := h.shownStart(k, c, p.Record, physical, v)
	return v, ok && err == nil
}
