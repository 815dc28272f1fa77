package epoch

// Kind says who wrote a range of a partition's log ([Span]): the mirror, or clients after a failover.
type Kind string

const (
	// Mirrored is the kind of range that the mirror writes. Each visible batch in such a range has the range's number ([Span].Gen) in its
	// header.
	Mirrored Kind = "mirrored"
	// Native is the kind of range that clients write after a failover, while the partition is STOPPED.
	Native Kind = "native"
)

// Span is a range of a partition's log within which one rule maps the broker's offsets and leader epochs to those that clients see. A span
// holds either mirrored batches, or batches that clients wrote after a failover. A truncation or a failover ends a span and begins the
// next.
//
// VStart and PStart both rise strictly from span to span, which Log.Validate checks. The one exception is a first span without batches,
// which may have the same PStart as an Unmarked second span.
type Span struct {
	Kind Kind `json:"kind"`
	// for a mirrored span: its generation, a number that the mirror writes into each batch's header
	Gen    int16 `json:"gen"`
	VStart int64 `json:"vs"` // the first offset, as clients see it
	PStart int64 `json:"ps"` // the first offset in the broker's log
	// the destination's leader epoch when the span was opened; Log.OpenAtEnd stores the previous batch's epoch instead
	PEpoch int32 `json:"pe"`
	// for a span that clients write: the constant that the proxy adds to the broker's leader epochs
	Bump int32 `json:"bump,omitempty"`
	// PEnd is the broker's offset at which the span's visible batches end, or -1 if that is unknown. It is set when the next span is opened
	// (M7).
	PEnd int64 `json:"pend"`
	// Unmarked says that the failover appended no hidden batch before this range of clients' writes. Earlier releases expect such a batch.
	// Unmarked is set only in the cases that they would misread:
	//   - The cleaner may remove the batch before the span. They would mistake that for a loss (H4).
	//   - A single hidden record lies before the span. They would mistake that record for the failover's batch (M17).
	//   - The log's first span has no offset of its own. They would reject that span.
	Unmarked bool `json:"unmarked,omitempty" since:"6"`
}

// These are the flags and limits of the stamp, which is the data that the mirror writes into each batch's header.
const (
	// the records were renumbered to close holes between them, and each record has its true offset delta
	FlagRenumbered uint8 = 1 << 0
	FlagLogAppend  uint8 = 1 << 1 // the source batch had timestamp type LogAppendTime
	FlagOpen       uint8 = 1 << 2 // a source transaction is open at this batch's end (M11)
	// the batch is never visible: it is padding that a detach wrote, or the record that an earlier release appended at a failover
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
	// Control says that the batch is the marker of a local transaction. The cleaner never removes a visible record in favour of a marker
	// (H1).
	Control bool

	Stamped bool
	V       int64 // the base offset on the source, which clients see
	VCount  int64 // the number of source offsets covered: Count, or with FlagRenumbered the number from the records (0 if unknown)
	Hole    uint8
	Flags   uint8
	Gen     int16
	Epoch   int32 // leader epoch on the source
}

// PEnd returns the broker's offset after the batch.
func (b Batch) PEnd() int64 { return b.P + b.Count }

// ChainEnd returns the source offset at which the hole before the next batch begins. It depends only on the header, so that readers can
// cheaply check for missing batches. If the mirror has renumbered the batch's records, the result may be below the batch's true end, which
// only the compressed records show.
func (b Batch) ChainEnd() int64 { return b.V + b.Count }
