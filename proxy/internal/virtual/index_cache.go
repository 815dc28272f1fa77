package virtual

import (
	"sync"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// atlas caches what look-ups have learned about the physical logs of mirror
// partitions. All connections share it. Losing an entry only costs reads, because
// every batch describes itself. It is safe for concurrent use.
type atlas struct {
	mu     sync.Mutex
	charts map[partkey.Key]*chart
}

// maxCharts and maxSamples bound the atlas's memory. An offset sample takes 16
// bytes and a timestamp sample 24.
const (
	maxCharts  = 50_000
	maxSamples = 1024
)

// chart is the cache of one partition. It holds for one set of spans, which map the broker's offsets to those that clients see, and for
// one leader epoch of the destination. When either changes, the atlas replaces the chart. A look-up that began earlier writes to the
// old chart, so it can't mislead later ones.
type chart struct {
	spans  spanSet
	leader int32 // newest physical leader epoch that a reader met; -1: none so far

	mu    sync.Mutex
	index *epoch.Index // (v, p) of live batches

	dead []deadRange // stretches without a live batch that were read through

	pe int32 // newest physical epoch in the open native span whose leader was asked

	startP, startV int64 // the first live batch at or above physical log start startP begins at startV

	trimID string // of the partition's note, see shownStart

	times *timeline // nil: not needed so far
}

func newChart(set spanSet, leader int32) *chart {
	return &chart{spans: set, leader: leader, index: epoch.NewIndex(maxSamples), startP: -1, startV: -1}
}

// chart returns the partition's chart, or a new one if the spans have changed.
func (a *atlas) chart(k partkey.Key, p *ledger.Partition) *chart { return a.chartUnder(k, p, -1) }

// chartUnder returns the chart for reads from the leader of physical epoch pe (-1:
// unknown). A later leader gets a new chart, because it may have lost the log's
// end and hold other records there. An earlier leader gets a chart that is not
// stored.
func (a *atlas) chartUnder(k partkey.Key, p *ledger.Partition, pe int32) *chart {
	set := spansOf(p)
	a.mu.Lock()
	defer a.mu.Unlock()
	c, known := a.charts[k]
	current := known && c.spans == set
	switch {
	case current && pe >= 0 && pe < c.leader:
		return newChart(set, pe) // The read is from a former leader, whose log may differ. It must not spoil the stored chart.
	case current && pe <= c.leader:
		return c
	}

	c = newChart(set, pe)
	full := !known && len(a.charts) >= maxCharts
	if a.charts == nil || full {
		// The first chart creates the map. A full map is dropped to bound its memory, which only makes look-ups read again.
		a.charts = map[partkey.Key]*chart{}
	}
	a.charts[k] = c
	return c
}

// deadRange is a physical range (from, to] in which no live batch ends.
type deadRange struct{ from, to int64 }

const maxDeadRanges = 32

// noteDead records a range without live batches, so that later look-ups skip it.
func (c *chart) noteDead(from, to int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.dead {
		if d := &c.dead[i]; from <= d.to && to >= d.from {
			d.from = min(d.from, from)
			d.to = max(d.to, to)
			return
		}
	}
	if len(c.dead) == maxDeadRanges {
		c.dead = c.dead[1:]
	}
	c.dead = append(c.dead, deadRange{from, to})
}

// skip returns the first physical offset from p on that is not known to be dead.
func (c *chart) skip(p int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.dead {
		if p >= d.from && p < d.to {
			p = d.to
		}
	}
	return p
}

// add notes a live batch.
func (c *chart) add(v, p int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index.Add(v, p)
}

// skipBack moves p back over the known dead ranges that end at it or contain it.
func (c *chart) skipBack(p int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := len(c.dead) - 1; i >= 0; i-- {
		if d := c.dead[i]; p > d.from && p <= d.to {
			p = d.from
		}
	}
	return p
}

// forget drops the samples and the dead ranges.
func (c *chart) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = epoch.NewIndex(maxSamples)
	c.dead = nil
}

// floor returns the last known live batch that begins at or below virtual offset
// v.
func (c *chart) floor(v int64) (epoch.Sample, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index.Floor(v)
}

// vouched notes that the leader of physical epoch pe had lost nothing below the
// open native span, and returns the newest such epoch.
func (c *chart) vouched(pe int32) int32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pe = max(c.pe, pe)
	return c.pe
}

func (c *chart) setStart(p, v int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.startP = p
	c.startV = v
}

// start returns the virtual offset of the first live batch at or above physical
// log start p, if a look-up has recorded it.
func (c *chart) start(p int64) (v int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startV, c.startP == p && p >= 0
}

// timeline returns a time index that begins at or before from. It makes a new one
// if there is none, or if retention has removed the batch with the largest
// timestamp. The caller must query the index that it filled, because the chart may
// replace it meanwhile.
func (c *chart) timeline(from, start int64) *timeline {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.times == nil || c.times.from > from || c.times.outlived(start) {
		c.times = &timeline{from: from, to: from, index: epoch.NewTimeIndex(maxSamples)}
	}
	return c.times
}

// timeline is a time index of every live batch in the physical range [from, to).
// Several connections may fill it at once: each reads on from where it ends, in
// order.
type timeline struct {
	from int64

	mu    sync.Mutex
	to    int64
	index *epoch.TimeIndex
}

// end returns the first physical offset that is not indexed.
func (t *timeline) end() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.to
}

// add indexes the next live batch, which lies at [p, pEnd).
func (t *timeline) add(p, pEnd, maxTimestamp int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if pEnd > t.to { // else another connection was here first
		t.index.Add(max(p, t.from), maxTimestamp)
		t.to = pEnd
	}
}

// outlived reports whether the batch with the largest timestamp lies below start.
func (t *timeline) outlived(start int64) bool {
	_, p, ok := t.max()
	return ok && p < start
}

func (t *timeline) first(ts int64) (p int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.index.FirstAtOrAbove(ts)
}

func (t *timeline) max() (ts, p int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.index.Max()
}
