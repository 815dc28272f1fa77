package writeback

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// writtenNote holds the records that were written back.
var writtenNote = ledger.Declare[[]offsetSet]("written-back", ledger.PerOriginal, "9fd705b")

// blockSize is how many offsets share one ledger note. The note fits into the ledger even if each offset was written by a separate run of
// the command.
const blockSize = 2048

// Written is the set of late or diverged records that have already been appended, according to one cluster's ledger. It lets a repeated
// command skip these records.
//
// Within a partition, a record is identified by its leader epoch and offset. A topic that was created again reuses both, so the timestamp
// must match too.
type Written struct {
	notes   ledger.Notes
	blocks  map[blockKey]*block
	changed map[blockKey]bool
}

// blockKey identifies a block of blockSize consecutive offsets within one partition and leader epoch. The ledger has one note for each
// block in which records have been written back.
type blockKey struct {
	topic            string
	partition, epoch int32
	n                int64
}

func keyOf(r *kgo.Record) blockKey {
	return blockKey{r.Topic, r.Partition, r.LeaderEpoch, r.Offset / blockSize}
}

func (k blockKey) id() string { return fmt.Sprintf("%s/%d/%d/%d", k.topic, k.partition, k.epoch, k.n) }

// block is the in-memory form of one ledger note about written-back records. It says which records in a range of blockSize offsets have
// already been appended.
type block struct {
	sets      []offsetSet
	lastIsOwn bool // this process has added the last element of sets
}

// offsetSet is a bitmap of the offsets within one block whose records a single append or import has written back, with the range of their
// timestamps. It is stored in the ledger, so that a later run skips these records.
type offsetSet struct {
	Offsets []byte `json:"offsets"` // one bit for each offset of the block
	MinTime int64  `json:"minTime"`
	MaxTime int64  `json:"maxTime"`
}

func bitOf(r *kgo.Record) (index int, mask byte) {
	return int(r.Offset % blockSize / 8), 1 << (r.Offset % 8)
}

// NewWritten returns the set that a ledger holds. The set reads each ledger note only once, when the note is first needed.
func NewWritten(notes ledger.Notes) *Written {
	return &Written{notes: notes, blocks: map[blockKey]*block{}, changed: map[blockKey]bool{}}
}

func (w *Written) block(k blockKey) (*block, error) {
	b := w.blocks[k]
	if b == nil {
		sets, err := writtenNote.Value(w.notes, k.id())
		if err != nil {
			return nil, err
		}
		b = &block{sets: sets}
		w.blocks[k] = b
	}
	return b, nil
}

// Has reports whether a record is in the set. Its offset must not be negative.
func (w *Written) Has(r *kgo.Record) (bool, error) {
	b, err := w.block(keyOf(r))
	i, mask := bitOf(r)
	at := r.Timestamp.UnixMilli()
	return err == nil && slices.ContainsFunc(b.sets, func(x offsetSet) bool {
		// If the timestamp lies outside the set's range, r is a different record with the same offset, for example from a topic that was
		// created again.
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
	// Begin a new offsetSet for the first record that this process adds to the block. Also begin one if an offset is added twice. The
	// second record then belongs to a different log, such as a topic that was created again. If both records shared a set, its wider time
	// range could make Has report a record that was never written.
	if last := len(b.sets) - 1; !b.lastIsOwn || (i < len(b.sets[last].Offsets) && b.sets[last].Offsets[i]&mask != 0) {
		b.sets = append(b.sets, offsetSet{MinTime: at, MaxTime: at})
		b.lastIsOwn = true
	}
	x := &b.sets[len(b.sets)-1]
	x.Offsets = append(x.Offsets, make([]byte, max(i+1-len(x.Offsets), 0))...)
	x.Offsets[i] |= mask
	x.MinTime = min(x.MinTime, at)
	x.MaxTime = max(x.MaxTime, at)
	w.changed[keyOf(r)] = true
	return nil
}

// changes returns the ledger notes that store the records added since the last call.
func (w *Written) changes() (notes []*ledger.Note) {
	for k := range w.changed {
		notes = append(notes, writtenNote.New(k.id(), w.blocks[k].sets))
	}
	clear(w.changed)
	return notes
}
