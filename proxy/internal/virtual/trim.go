package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/trimnote"
)

// PutTrim stores a trim without blocking, and then calls done on any goroutine.
type PutTrim func(k partkey.Key, t trimnote.Trim, done func(error))

// notesView is a view that has the ledger's notes.
type notesView interface {
	Note(subject, id string) *ledger.Note
}

var _ notesView = (*ledger.View)(nil)

// trimOf returns the start that a client has set in a hole of a partition, or nil.
func (h *Handlers) trimOf(k partkey.Key, c *chart) *trimnote.Trim {
	if h.notes == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.trimID == "" { // kept, because each Fetch asks
		c.trimID = ledger.RecordKey(k.Topic, k.Partition)
	}
	if n := h.notes.Note(trimnote.Subject, c.trimID); n != c.trimNote {
		c.trimNote, c.trim = n, trimnote.Read(n)
	}
	return c.trim
}

// startKnown returns the virtual log start if it is known without a read.
func (h *Handlers) startKnown(k partkey.Key, p *ledger.Partition, physical int64) (int64, bool) {
	c := h.atlas.chart(k, p)
	v, ok := c.startKnown(p, physical)
	return h.trimOf(k, c).Start(p.Record, physical, v), ok
}
