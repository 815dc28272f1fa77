package ledger

import (
	"sync"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// These limits keep one partition's offset index within 32 KiB, and its timestamp index within 6 KiB. An empty index allocates nothing.
const (
	indexSamples = 2048
	timeEntries  = 256
)

// offsetHints is a partition's in-memory cache for translating clients' offsets and timestamps into the broker's offsets in few round
// trips. The proxy and the mirror add the batches that they see. Correctness doesn't depend on the cache, because each batch's header
// contains its source offset.
type offsetHints struct {
	mu    sync.Mutex
	index epoch.Index
	times epoch.TimeIndex
}

func newLocalState() *LocalState {
	return &LocalState{offsetHints: offsetHints{index: *epoch.NewIndex(indexSamples), times: *epoch.NewTimeIndex(timeEntries)}}
}

// Sample remembers that a visible batch begins at offset v for clients, and at offset p on the broker. Batches may be added in any order.
func (l *offsetHints) Sample(v, p int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.index.Add(v, p)
}

// Seek returns the broker offset from which to read in order to find the client offset v. It calls [epoch.Log.SeekV] with the partition's
// index.
func (l *offsetHints) Seek(log *epoch.Log, v int64) (p, from int64, span int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return log.SeekV(&l.index, v)
}

// Index calls f with exclusive access to the index.
func (l *offsetHints) Index(f func(*epoch.Index)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(&l.index)
}

// Times calls f with exclusive access to the index of timestamps.
func (l *offsetHints) Times(f func(*epoch.TimeIndex)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(&l.times)
}

// Forget drops the hints at or after the broker offset p. Call it after a truncation, or after the broker has lost the end of its log.
func (l *offsetHints) Forget(p int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.index.DropFrom(p)
	l.times.DropFrom(p)
}
