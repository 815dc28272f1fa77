package writeback

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// writtenNote holds the records that were written back.
var writtenNote = ledger.Declare[[]offsetSet]("written-back", ledger.PerOriginal, "9fd705b")

// blockSize is how many offsets share one ledger note about appended records. Each run of an append or import adds its own bitmap to the
// note. The note fits into the ledger even if every offset needs a separate bitmap.
const blockSize = 2048

// Written is the set of diverged records that `lockstep late append` or `lockstep diverged import` has already written to a cluster,
// according to that cluster's ledger. It lets a repeated command skip these records.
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

// block is the in-memory form of one ledger note. For a range of blockSize offsets, it says which diverged records have already been
// appended to the cluster in use.
type block struct {
	sets      []offsetSet
	lastIsOwn bool // this process has added the last element of sets
}

// offsetSet is a bitmap of the diverged records that one run of `lockstep late append` or `lockstep diverged import` has written, with the
// range of their timestamps. It covers blockSize consecutive offsets. It is stored in the ledger, so that a later run skips these records.
type offsetSet struct {
	Offsets []byte `json:"offsets"` // one bit for each offset of the block
	MinTime int64  `json:"minTime"`
	MaxTime int64  `json:"maxTime"`
}

func bitOf(r *kgo.Record) (index int, mask byte) {
	return int(r.Offset % blockSize / 8), 1 << (r.Offset % 8)
}

// NewWritten returns the set of diverged records that, according to the given ledger, have already been appended. The set reads each ledger
// note only once, when the note is first needed.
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
		// The bitmap x also stores the range of its records' timestamps. If r's timestamp lies outside that range, r is a different record
		// with the same offset, for example from a topic that was created again.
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
	// Each ledger note has a list of bitmaps, and each bitmap stores the range of its records' timestamps. Records from different logs,
	// such as a topic that was created again, must not share a bitmap. Its time range would widen, and Has could then report a record that
	// was never written. So begin a new bitmap for this process's first record in the note. Also begin one if an offset is added twice,
	// because the second record then belongs to a different log.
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

// changes returns the ledger notes that the calls of Add have changed since the last call of changes. The notes hold the records' offsets
// and time ranges, not the records.
func (w *Written) changes() (notes []*ledger.Note) {
	for k := range w.changed {
		notes = append(notes, writtenNote.New(k.id(), w.blocks[k].sets))
	}
	clear(w.changed)
	return notes
}
