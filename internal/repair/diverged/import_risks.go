package diverged

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// configsWait is how long the destination may take to describe the topics.
const configsWait = 30 * time.Second

// risks knows from the topics' configs which records an import must not or can't write.
//
// All records of a compacted topic count as a risk. A search for newer records with the same key would prove nothing: the
// cleaner may have removed a tombstone, and a client may write the key during the import.
type risks struct {
	configs   map[string]ask.Configs
	overwrite bool
	// tied have a record that is skipped in a compacted topic. Before KIP-890, nothing tells a producer's transactions apart
	// across partitions, so all of them are skipped.
	tied map[transactor]bool
}

// transactor is one epoch of a transactional producer.
type transactor struct {
	id    int64
	epoch int16
}

func transactorOf(r writeback.Record) (_ transactor, transactional bool) {
	if p := r.Producer; p != nil && p.Commit > 0 {
		return transactor{p.ID, p.Epoch}, true
	}
	return transactor{}, false
}

func (im *Import) readConfigs(ctx context.Context) error {
	topics := map[string]bool{}
	err := im.lines(ctx, func(l *Line) error {
		if im.Selected(l) {
			topics[l.Topic] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, configsWait)
	defer cancel()
	im.risks = risks{overwrite: im.Compacted, tied: map[transactor]bool{}}
	im.risks.configs, _ = ask.TopicConfigs(ctx, im.cl, slices.Sorted(maps.Keys(topics))...) // each has its own error
	return nil
}

// add must have seen every chosen record before tears is asked.
func (x *risks) add(r writeback.Record) {
	if who, transactional := transactorOf(r); transactional && x.replaces(r) {
		x.tied[who] = true
	}
}

// replaces reports whether a record could replace a newer value without the operator's consent.
func (x *risks) replaces(r writeback.Record) bool {
	return !x.overwrite && x.configs[r.Topic].Compacts()
}

// tears reports whether a record's transaction may have another record that is skipped.
func (x *risks) tears(r writeback.Record) bool {
	who, transactional := transactorOf(r)
	return transactional && x.tied[who]
}

// refuses returns the error with which the write of a record is certain to fail.
func (x *risks) refuses(r writeback.Record) error {
	c := x.configs[r.Topic]
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	switch limit := c.Int("max.message.bytes"); {
	case c.Err != nil:
		return fmt.Errorf("read the configs of topic %s on the destination: %w", r.Topic, c.Err)
	case limit >= 0 && int64(size) > max(limit, writeback.LeastBatchLimit):
		return fmt.Errorf("%s: the record that had offset %d has %d bytes, and max.message.bytes is %d: raise that, or choose other records",
			partkey.Of(r.Topic, r.Partition), r.Offset, size, limit)
	}
	return nil
}
