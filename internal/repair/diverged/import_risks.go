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

// importRules decides, from the topics' configs, which records `lockstep diverged import` must skip and which records the brokers would
// refuse.
//
// Unless the operator consents, all records of a compacted topic are skipped, because any of them might overwrite a newer value. A search
// for newer records with the same key would prove nothing: the log cleaner may have removed a tombstone, and a client may write the key
// during the import.
type importRules struct {
	configs   map[string]ask.Configs
	overwrite bool
	// skippedProducers holds the producers that have a skipped record in a compacted topic. A transaction must be imported whole or not at
	// all. Before KIP-890, a producer's transactions can't be told apart across partitions. So all transactions of these producers are
	// skipped.
	skippedProducers map[txnProducer]bool
}

// txnProducer identifies a transactional producer by its id and epoch. `lockstep diverged import` uses it to find the exported records that
// may belong to the same transaction.
type txnProducer struct {
	id    int64
	epoch int16
}

func txnProducerOf(r writeback.Record) (_ txnProducer, transactional bool) {
	if p := r.Producer; p != nil && p.Commit > 0 {
		return txnProducer{p.ID, p.Epoch}, true
	}
	return txnProducer{}, false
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
	im.rules = importRules{overwrite: im.AllowCompacted, skippedProducers: map[txnProducer]bool{}}
	im.rules.configs, _ = ask.TopicConfigs(ctx, im.cl, slices.Sorted(maps.Keys(topics))...) // each topic's result has its own error
	return nil
}

// add remembers the producer of a transactional record if the import must skip that record because its topic is compacted. Before calling
// wouldSplitTxn, call add for every record that passes the operator's filters.
func (x *importRules) add(r writeback.Record) {
	if who, transactional := txnProducerOf(r); transactional && x.mayOverwrite(r) {
		x.skippedProducers[who] = true
	}
}

// mayOverwrite reports whether writing a record could replace a newer value in a compacted topic, without the operator's consent.
func (x *importRules) mayOverwrite(r writeback.Record) bool {
	return !x.overwrite && x.configs[r.Topic].Compacts()
}

// wouldSplitTxn reports whether another record of r's transaction may be skipped, so that writing r would import only a part of the
// transaction.
func (x *importRules) wouldSplitTxn(r writeback.Record) bool {
	who, transactional := txnProducerOf(r)
	return transactional && x.skippedProducers[who]
}

// checkWritable returns an error if writing the record is certain to fail.
func (x *importRules) checkWritable(r writeback.Record) error {
	c := x.configs[r.Topic]
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	switch limit := c.Int("max.message.bytes"); {
	case c.Err != nil:
		return fmt.Errorf("read the configs of topic %s on the destination: %w", r.Topic, c.Err)
	case limit >= 0 && int64(size) > max(limit, writeback.MinBatchLimit):
		return fmt.Errorf("%s: the record that had offset %d has %d bytes, and max.message.bytes is %d: raise that, or choose other records",
			partkey.Of(r.Topic, r.Partition), r.Offset, size, limit)
	}
	return nil
}
