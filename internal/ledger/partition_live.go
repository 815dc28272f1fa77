package ledger

import (
	"sync/atomic"
	"time"
)

// Tail is the current end of a mirror partition that this instance owns. Other instances must read the end from the
// log.
type Tail struct {
	Known     bool
	VEnd      int64 // virtual end of the last live batch
	Position  int64 // first source offset not yet mirrored, >= VEnd
	PEnd      int64 // physical end of the last live batch
	PEpoch    int32 // the destination's leader epoch under which this was seen
	EverShown int64 // nothing above it was ever shown; at least Position
	Sure      bool  // EverShown is certain, because the owner has asked the source for its end
	Gen       int16 // the open generation at the time; see [Partition.Tail]
	Newest    int32 // the chain's newest epoch at the time; see [Partition.Tail]
}

// Status holds the figures that describe and the metrics show for a partition that this instance owns.
type Status struct {
	SourceStart, SourceEnd int64  // of the source's log; -1: not known
	SourceEpoch            int32  // the source's leader epoch, -1: not known
	Position               int64  // first source offset not yet mirrored
	Error                  string // of the last failed try, "" after a good one
	Held                   *Held  // nil unless a source transaction has held the partition back for long
}

// Held says that the source's last stable offset is stuck below its high watermark. The records in between can't be
// mirrored until a transaction ends.
type Held struct {
	Offset        int64       `json:"offset"` // the last stable offset
	HighWatermark int64       `json:"high_watermark"`
	Since         time.Time   `json:"since"`           // when this instance first saw that offset
	Transactions  []SourceTxn `json:"transactions"`    // open ones, by first offset
	Error         string      `json:"error,omitempty"` // why Transactions is empty or incomplete
}

// SourceTxn is a transaction open on the source.
type SourceTxn struct {
	ProducerID      int64  `json:"producer_id"`
	ProducerEpoch   int16  `json:"producer_epoch"`
	TransactionalID string `json:"transactional_id,omitempty"` // "": not known
	State           string `json:"state,omitempty"`            // as its coordinator has it
	// Hanging says that no coordinator lists this partition in a transaction of the producer. Either the transaction
	// will never end by itself, or Lockstep lacks the right to describe its transactional id.
	Hanging     bool      `json:"hanging"`
	FirstOffset int64     `json:"first_offset"`
	Started     time.Time `json:"started,omitzero"` // zero: not known
	LastWrite   time.Time `json:"last_write,omitzero"`
}

// Live holds this instance's knowledge of a mirror partition that is not in the ledger. All snapshots of the partition
// share it, and it is safe for concurrent use.
type Live struct {
	tail   atomic.Pointer[Tail]
	status atomic.Pointer[Status]
	lookup
}

// Publish makes t the tail that readers see. [Live.Retract] takes it back.
func (l *Live) Publish(t Tail) {
	t.Known = true
	l.tail.Store(&t)
}

// Retract withdraws the tail, for example when this instance loses the partition.
func (l *Live) Retract() { l.tail.Store(nil) }

// Tail returns the latest published tail. Its Known is false if there is none.
func (l *Live) Tail() Tail {
	if t := l.tail.Load(); t != nil {
		return *t
	}
	return Tail{}
}

// SetStatus replaces the status numbers.
func (l *Live) SetStatus(s Status) { l.status.Store(&s) }

// Status returns the latest status. ok is false if none has been set.
func (l *Live) Status() (s Status, ok bool) {
	if p := l.status.Load(); p != nil {
		return *p, true
	}
	return Status{SourceStart: -1, SourceEnd: -1, SourceEpoch: -1}, false
}
