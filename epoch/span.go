package epoch

// Kind says who wrote a range of a partition's log ([Span]): the mirror, or clients after a failover.
type Kind string

const (
	// Mirrored marks a range of a partition's log that the mirror writes. Each such range has a number ([Span].Gen), and only batches with
	// that number in their header are visible in it.
	Mirrored Kind = "mirrored"
	// Native is the kind of range that clients write after a failover, while the partition is STOPPED.
	Native Kind = "native"
)

// Span is a range of a partition's log within which one rule maps the broker's offsets and leader epochs to those that clients see. A span
// holds either mirrored batches, or batches that clients wrote after a failover. A truncation or a failover ends a span and begins the
// next.
//
// Each span starts above the previous one, both for clients (VStart) and in the broker's log (PStart). There is one exception: if the first
// span has no batch, the second may have the same PStart, and must then have Unmarked set.
type Span struct {
	Kind Kind `json:"kind"`
	// for a mirrored span: its generation, a number that the mirror writes into each batch's header
	Gen    int16 `json:"gen"`
	VStart int64 `json:"vs"` // the first offset, as clients see it
	PStart int64 `json:"ps"` // the first offset in the broker's log
	// PEpoch is the destination broker's leader epoch when the span was opened. If a failover opens the span directly at the log end
	// ([Log.OpenAtEnd]), PEpoch is the epoch of the batch before the span, so that a loss of that batch can be detected.
	PEpoch int32 `json:"pe"`
	// for a span that clients write: the constant that the proxy adds to the broker's leader epochs
	Bump int32 `json:"bump,omitempty"`
	// PEnd is the broker's offset at which the span's visible batches end, or -1 if that is unknown. It is set when the next span is opened
	// (M7).
	PEnd int64 `json:"pend"`
	// Unmarked says that Lockstep appended no hidden batch of its own before this range of clients' writes. Earlier releases of Lockstep
	// appended such a batch at each failover, and expect to find it. A failover sets Unmarked only in the cases that these releases would
	// misread:
	//   - The cleaner may remove the batch before the span, which would look like a loss of records (H4).
	//   - A single hidden record lies before the span, and would look like the expected batch (M17).
	//   - The log's first span is empty and has the same PStart as this span, which would look invalid.
	//
	// A detach sets Unmarked too ([Log.Level]).
	Unmarked bool `json:"unmarked,omitempty" since:"6"`
}

// These are the flags and limits of the stamp, which is the data that the mirror writes into each batch's header.
const (
	// FlagRenumbered marks a batch that had holes on the source. The mirror has numbered its records consecutively, and has stored each
	// record's original offset delta in a record header.
	FlagRenumbered uint8 = 1 << 0
	FlagLogAppend  uint8 = 1 << 1 // the source batch had timestamp type LogAppendTime
	FlagOpen       uint8 = 1 << 2 // a source transaction is open at this batch's end (M11)
	// FlagHidden marks a batch that Lockstep wrote for itself, and that clients never see. A detach writes such batches as padding, and
	// earlier releases of Lockstep wrote one at each failover.
	FlagHidden       uint8 = 1 << 3
	FlagTransaction  uint8 = 1 << 4 // reserved
	KnownFlags             = FlagRenumbered | FlagLogAppend | FlagOpen | FlagHidden
	HoleMore         uint8 = 255 // the hole before the batch has 255 or more offsets
	MaxGeneration    int16 = 32767
	MaxVirtualOffset int64 = 1<<50 - 1
)

// Batch holds the header fields of one record batch in the destination broker's log. For a mirrored batch, they include the source's offset
// and epoch, which the mirror stored in the header. From these fields, a [Log] decides whether clients see the batch, and at which offset.
type Batch struct {
	P      int64 // the broker's base offset
	Count  int64 // the number of the broker's offsets that the batch covers: lastOffsetDelta + 1
	PEpoch int32 // partitionLeaderEpoch, written by the destination broker
	// Control says that the batch is a transaction marker, which the destination's broker wrote. Unlike other hidden batches, a marker
	// can't make the cleaner remove a visible record (H1).
	Control bool

	Stamped bool
	V       int64 // the base offset on the source, which clients see
	// VCount is the number of source offsets that the batch covers. It equals Count unless the batch had holes on the source
	// (FlagRenumbered). Then it must be read from the records' headers, and is 0 until that is done.
	VCount int64
	Hole   uint8
	Flags  uint8
	Gen    int16
	Epoch  int32 // leader epoch on the source
}

// PEnd returns the broker's offset after the batch.
func (b Batch) PEnd() int64 { return b.P + b.Count }

// ChainEnd returns the source offset after the batch, computed from the header alone. The next batch's header says how many unused offsets
// lie between this offset and that batch. So readers can check that no batch was lost in between, without decompressing records.
//
// If the batch had holes on the source (FlagRenumbered), the result may be below the batch's true end, which only the records show.
func (b Batch) ChainEnd() int64 { return b.V + b.Count }
