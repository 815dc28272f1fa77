package writeback

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// writtenNote holds the records that were written back.
var writtenNote = ledger.Declare[[]run]("written-back", ledger.PerOriginal, "9fd705b")

// blockSize is how many offsets share a note. The note fits the ledger even if each was written by a run of its own.
const blockSize = 2048

// Written is the set of records that were written back, as one ledger tells it. Leader epoch and offset identify a
// record within a partition. A topic that was created again uses them a second time, so the timestamp must fit too.
type Written struct {
	notes   ledger.Notes
	blocks  map[blockKey]*block
	changed map[blockKey]bool
}

type blockKey struct {
	topic            string
	partition, epoch int32
	n                int64
}

func keyOf(r *kgo.Record) blockKey {
	return blockKey{r.Topic, r.Partition, r.LeaderEpoch, r.Offset / blockSize}
}

func (k blockKey) id() string { return fmt.Sprintf("%s/%d/%d/%d", k.topic, k.partition, k.epoch, k.n) }

type block struct {
	runs []run
	ours bool // the last run is this one
}

// run holds the records of a block that one run of an append or an import has written.
type run struct {
	Offsets []byte `json:"offsets"` // one bit for each
	MinTime int64  `json:"minTime"`
	MaxTime int64  `json:"maxTime"`
}

func bitOf(r *kgo.Record) (index int, mask byte) {
	return int(r.Offset % blockSize / 8), 1 << (r.Offset % 8)
}

// NewWritten returns the set that a ledger holds. It reads each note once, when it first needs it.
func NewWritten(notes ledger.Notes) *Written {
	return &Written{notes: notes, blocks: map[blockKey]*block{}, changed: map[blockKey]bool{}}
}

func (w *Written) block(k blockKey) (*block, error) {
	b := w.blocks[k]
	if b == nil {
		runs, err := writtenNote.Value(w.notes, k.id())
		if err != nil {
			return nil, err
		}
		b = &block{runs: runs}
		w.blocks[k] = b
	}
	return b, nil
}

// Has reports whether a record is in the set. Its offset must not be negative.
func (w *Written) Has(r *kgo.Record) (bool, error) {
	b, err := w.block(keyOf(r))
	i, mask := bitOf(r)
	at := r.Timestamp.UnixMilli()
	return err == nil && slices.ContainsFunc(b.runs, func(x run) bool {
		// With a timestamp outside the run's, it is another record at the same offset, as in a topic that was created again.
		hasOffset := i < len(x.Offsets) && x.Offsets[i]&mask != 0
		return hasOffset && x.MinTime <= at && at <= x.MaxTime
	}), err
}

// Add adds a record to the set in memory.
func (w *Written) Add(r *kgo.Record) error {
	b, err := w.block(keyOf(r))
	if err != nil {
		return err
	}
	i, mask := bitOf(r)
	at := r.Timestamp.UnixMilli()
	// The first record that this process adds to the block begins a new run. So does an offset that comes twice, because it belongs to
	// another history, as of a topic that was created again. If the two shared a run, its wider times could make Has report a record that
	// was never written.
	if last := len(b.runs) - 1; !b.ours || (i < len(b.runs[last].Offsets) && b.runs[last].Offsets[i]&mask != 0) {
		b.runs = append(b.runs, run{MinTime: at, MaxTime: at})
		b.ours = true
	}
	x := &b.runs[len(b.runs)-1]
	x.Offsets = append(x.Offsets, make([]byte, max(i+1-len(x.Offsets), 0))...)
	x.Offsets[i] |= mask
	x.MinTime = min(x.MinTime, at)
	x.MaxTime = max(x.MaxTime, at)
	w.changed[keyOf(r)] = true
	return nil
}

// changes returns the notes that store what was added since the last call.
func (w *Written) changes() (notes []*ledger.Note) {
	for k := range w.changed {
		notes = append(notes, writtenNote.New(k.id(), w.blocks[k].runs))
	}
	clear(w.changed)
	return notes
}
