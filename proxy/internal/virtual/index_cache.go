package virtual

import (
	"sync"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// indexCache caches, for each mirror partition, where earlier look-ups found batches in the broker's log, so that later look-ups need fewer
// reads. All connections share it, and it is safe for concurrent use. Losing an entry only costs reads, because every batch can be
// identified from its header.
type indexCache struct {
	mu         sync.Mutex
	partitions map[partkey.Key]*partitionIndex
}

// maxIndexes and maxSamples limit the memory of the indexCache. An offset sample takes 16 bytes and a timestamp sample 24.
const (
	maxIndexes = 50_000
	maxSamples = 1024
)

// partitionIndex is the cache of offset look-ups for one mirror partition. It stores samples that map the offsets that clients see to the
// broker's offsets, and ranges that contain only hidden batches.
//
// An index is valid for one version of the offset mapping and one leader epoch of the destination. When either changes, the indexCache
// replaces the index. A look-up that began earlier writes to the old index, so it can't mislead later look-ups.
type partitionIndex struct {
	spans  spanVersion
	leader int32 // the broker's newest leader epoch that a look-up has seen, or -1

	mu    sync.Mutex
	index *epoch.Index // samples of visible batches, each with its client-visible offset and its broker offset

	hidden []hiddenRange // ranges that were read completely and have no visible batch

	// checkedEpoch is the broker's newest leader epoch for which the proxy has checked that no records from before the failover were lost.
	checkedEpoch int32

	startP, startV int64 // If the broker's log start is startP, the first visible record has the client-visible offset startV.

	// trimID caches the partition's key in the ledger. shownStart uses it to find a log start that was set with DeleteRecords.
	trimID string

	times *timeIndex // nil until a look-up by timestamp needs it
}

func newPartitionIndex(version spanVersion, leader int32) *partitionIndex {
	return &partitionIndex{spans: version, leader: leader, index: epoch.NewIndex(maxSamples), startP: -1, startV: -1}
}

// get returns the partition's index. It creates a new index if the log's offset mapping has changed.
func (a *indexCache) get(k partkey.Key, p *ledger.Partition) *partitionIndex {
	return a.getForLeader(k, p, -1)
}

// getForLeader returns the index to use for reads from the partition's leader. pe is that leader's epoch as the broker numbers it, or -1 if
// unknown.
//
// If pe is higher than the stored index's epoch, the index is replaced, because a new leader may have other records at the cached offsets.
// If pe is lower, the result is a temporary index that is not stored.
func (a *indexCache) getForLeader(k partkey.Key, p *ledger.Partition, pe int32) *partitionIndex {
	version := spanVersionOf(p)
	a.mu.Lock()
	defer a.mu.Unlock()
	c, known := a.partitions[k]
	current := known && c.spans == version
	switch {
	case current && pe >= 0 && pe < c.leader:
		return newPartitionIndex(version, pe) // The read is from a former leader, whose log may differ. It must not change the stored index.
	case current && pe <= c.leader:
		return c
	}

	c = newPartitionIndex(version, pe)
	full := !known && len(a.partitions) >= maxIndexes
	if a.partitions == nil || full {
		// The map is created on first use. A full map is emptied to limit its memory, which only costs more reads of the logs.
		a.partitions = map[partkey.Key]*partitionIndex{}
	}
	a.partitions[k] = c
	return c
}

// hiddenRange is a range (from, to] of the broker's offsets that was found to hold only hidden records: no visible batch ends in it. The
// proxy caches such ranges, so that later look-ups skip them without reading.
type hiddenRange struct{ from, to int64 }

const maxHiddenRanges = 32

// addHidden remembers a range without visible batches, so that later look-ups skip it.
func (c *partitionIndex) addHidden(from, to int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.hidden {
		if d := &c.hidden[i]; from <= d.to && to >= d.from {
			d.from = min(d.from, from)
			d.to = max(d.to, to)
			return
		}
	}
	if len(c.hidden) == maxHiddenRanges {
		c.hidden = c.hidden[1:]
	}
	c.hidden = append(c.hidden, hiddenRange{from, to})
}

// skip returns the first broker offset at or after p that is not in a known hidden range.
func (c *partitionIndex) skip(p int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.hidden {
		if p >= d.from && p < d.to {
			p = d.to
		}
	}
	return p
}

// add remembers that a visible batch begins at client-visible offset v and at the broker's offset p.
func (c *partitionIndex) add(v, p int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index.Add(v, p)
}

// skipBack moves p back over the known hidden ranges that end at p or contain p.
func (c *partitionIndex) skipBack(p int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := len(c.hidden) - 1; i >= 0; i-- {
		if d := c.hidden[i]; p > d.from && p <= d.to {
			p = d.from
		}
	}
	return p
}

// forget drops the samples and the hidden ranges.
func (c *partitionIndex) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = epoch.NewIndex(maxSamples)
	c.hidden = nil
}

// floor returns the last known visible batch that begins at or below client-visible offset v.
func (c *partitionIndex) floor(v int64) (epoch.Sample, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index.Floor(v)
}

// markLeaderChecked remembers that the partition's leader has lost no records from before the failover. pe is its leader epoch in the
// broker's numbering, not the one that clients see. The result is the newest epoch checked so far.
func (c *partitionIndex) markLeaderChecked(pe int32) int32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkedEpoch = max(c.checkedEpoch, pe)
	return c.checkedEpoch
}

func (c *partitionIndex) setStart(p, v int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.startP = p
	c.startV = v
}

// start returns the client-visible offset of the first visible batch at or above the broker's log start p, if a look-up has cached that
// offset.
func (c *partitionIndex) start(p int64) (v int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startV, c.startP == p && p >= 0
}

// timeIndex returns a time index that begins at or before the broker's offset from. It creates a new index if there is no such index, or if
// retention has removed the batch with the largest timestamp. The caller must keep using the returned index, because c may replace its
// index at any time.
func (c *partitionIndex) timeIndex(from, start int64) *timeIndex {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.times == nil || c.times.from > from || c.times.maxIsDeleted(start) {
		c.times = &timeIndex{from: from, to: from, index: epoch.NewTimeIndex(maxSamples)}
	}
	return c.times
}

// timeIndex is an index by timestamp of all visible batches in the range [from, to) of a broker's log. ListOffsets uses it to find a record
// by time without scanning the log again. Several connections may extend it at once; each adds batches in order, from the index's end.
type timeIndex struct {
	from int64

	mu    sync.Mutex
	to    int64
	index *epoch.TimeIndex
}

// end returns the first broker offset that is not indexed.
func (t *timeIndex) end() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.to
}

// add indexes the next visible batch, which has the broker's offsets [p, pEnd).
func (t *timeIndex) add(p, pEnd, maxTimestamp int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if pEnd > t.to { // Otherwise another connection has already added the batch.
		t.index.Add(max(p, t.from), maxTimestamp)
		t.to = pEnd
	}
}

// maxIsDeleted reports whether the batch with the largest timestamp lies below the log start.
func (t *timeIndex) maxIsDeleted(start int64) bool {
	_, p, ok := t.max()
	return ok && p < start
}

func (t *timeIndex) first(ts int64) (p int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.index.FirstAtOrAbove(ts)
}

func (t *timeIndex) max() (ts, p int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.index.Max()
}
