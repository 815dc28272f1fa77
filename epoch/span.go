package epoch

// Kind tells the two sorts of span apart.
type Kind string

const (
	// Mirrored spans hold stamped batches of one generation.
	Mirrored Kind = "mirrored"
	// Native spans hold the batches that clients wrote while the partition was STOPPED.
	Native Kind = "native"
)

// Span is a stretch of the virtual log that one rule maps to the physical log.
// VStart and PStart both rise strictly from span to span (checked by
// Log.Validate). Only a first span without batches may share its PStart with an Unmarked one.
type Span struct {
	Kind   Kind  `json:"kind"`
	Gen    int16 `json:"gen"`            // mirrored: the generation its batches are stamped with
	VStart int64 `json:"vs"`             // first virtual offset
	PStart int64 `json:"ps"`             // first physical offset
	PEpoch int32 `json:"pe"`             // the destination's leader epoch it was opened under; but see Log.OpenAtEnd
	Bump   int32 `json:"bump,omitempty"` // native: epoch shown = physical epoch + Bump, for the span's whole life
	// PEnd is the physical end of the span's live batches, or -1 if that is unknown. It is set when the next span
	// closes this one (M7).
	PEnd int64 `json:"pend"`
	// Unmarked says that no batch opens this native span, and is set only where earlier releases would be misled by that.
	// They take the cleaner's removal of the batch before the span for a loss (H4), and one dead record there for the
	// span-opening batch (M17). They also know no first span without an offset of its own.
	Unmarked bool `json:"unmarked,omitempty" since:"6"`
}

// These are the flags and limits of a stamp.
const (
	FlagRenumbered   uint8 = 1 << 0 // holes inside were closed; true deltas are in the records
	FlagLogAppend    uint8 = 1 << 1 // the source batch had timestamp type LogAppendTime
	FlagOpen         uint8 = 1 << 2 // a source transaction is open at this batch's end (M11)
	FlagHidden       uint8 = 1 << 3 // never shown: a rewrite's padding, or an earlier release's span-opening record
	FlagTransaction  uint8 = 1 << 4 // reserved
	KnownFlags             = FlagRenumbered | FlagLogAppend | FlagOpen | FlagHidden
	HoleMore         uint8 = 255 // hole: 255 or more offsets
	MaxGeneration    int16 = 32767
	MaxVirtualOffset int64 = 1<<50 - 1
)

// Batch holds the header fields of a physical batch that the rules need.
type Batch struct {
	P      int64 // physical base offset
	Count  int64 // offsets it takes physically: lastOffsetDelta + 1
	PEpoch int32 // partitionLeaderEpoch, written by the destination broker
	// Control marks a batch with the marker of a local transaction. The cleaner never removes a live record in favour
	// of a marker (H1).
	Control bool

	Stamped bool
	V       int64 // virtual base offset, from the stamp
	VCount  int64 // virtual length; Count, or with FlagRenumbered the length from the records (0 if unknown)
	Hole    uint8
	Flags   uint8
	Gen     int16
	Epoch   int32 // leader epoch on the source
}

// PEnd returns the physical offset after the batch.
func (b Batch) PEnd() int64 { return b.P + b.Count }

// ChainEnd returns the virtual offset from which the next batch's hole counts. It depends only on the header, so that
// readers can check the chain cheaply. It differs from the virtual end of a renumbered batch, which only the compressed
// records reveal.
func (b Batch) ChainEnd() int64 { return b.V + b.Count }
