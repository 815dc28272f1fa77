package ledger

import (
	"sync/atomic"
	"time"
)

// Tail is the current end of a mirrored partition's log, as kept in memory by the instance that mirrors the partition. That instance's
// proxy uses it to serve clients. Other instances must read the end from the log.
type Tail struct {
	Known     bool
	VEnd      int64 // the source offset at which the last batch that is visible to clients ends
	Position  int64 // the first source offset that is not mirrored yet; at least VEnd
	PEnd      int64 // the destination broker's offset at which the last visible batch ends
	PEpoch    int32 // the destination's leader epoch when this end was observed
	EverShown int64 // EverShown is an upper limit for the offsets that clients have ever been shown. It is at least Position.
	// Sure is set once this instance has fetched the partition from the source. Until then EverShown may be too low, because another
	// instance may have shown higher offsets.
	Sure bool
	// Gen is the generation that the mirror was writing into the headers of new batches. That number rises when the log is truncated, for
	// example, so [Partition.Tail] uses it to detect an outdated Tail.
	Gen int16
	// Newest is the newest leader epoch that the log had when this Tail was published. [Partition.Tail] uses it to detect a Tail that is
	// newer than the partition's snapshot of the ledger.
	Newest int32
}

// PartitionStatus holds the current offsets and errors of a partition that this instance mirrors. They are kept only in memory, for the
// metrics and for describing the mirror.
type PartitionStatus struct {
	SourceStart, SourceEnd int64     // the source's log start and end offsets, or -1 if unknown
	SourceEpoch            int32     // the source's leader epoch, or -1 if unknown
	Position               int64     // the first source offset that is not mirrored yet
	Error                  string    // the error of the last try, or "" if that try succeeded
	Held                   *TxnStall // nil unless an open source transaction has blocked mirroring for a long time
}

// TxnStall reports that open transactions keep a source partition's last stable offset stuck below its high watermark. The records between
// the two offsets can't be mirrored until a transaction ends.
type TxnStall struct {
	Offset        int64       `json:"offset"` // the last stable offset
	HighWatermark int64       `json:"high_watermark"`
	Since         time.Time   `json:"since"`           // when this instance first saw that offset
	Transactions  []SourceTxn `json:"transactions"`    // the open transactions, sorted by first offset
	Error         string      `json:"error,omitempty"` // why Transactions is empty or incomplete
}

// SourceTxn describes a transaction that is open on the source. It shows operators which producer is blocking the mirroring of a partition.
type SourceTxn struct {
	ProducerID      int64  `json:"producer_id"`
	ProducerEpoch   int16  `json:"producer_epoch"`
	TransactionalID string `json:"transactional_id,omitempty"` // "" if unknown
	State           string `json:"state,omitempty"`            // the state that the transaction coordinator reports
	// Hanging is set if no coordinator lists this partition in a transaction of the producer. Either the transaction will never end by
	// itself, or Lockstep is not authorised to describe its transactional id.
	Hanging     bool      `json:"hanging"`
	FirstOffset int64     `json:"first_offset"`
	Started     time.Time `json:"started,omitzero"` // zero if unknown
	LastWrite   time.Time `json:"last_write,omitzero"`
}

// LocalState holds the facts about a mirrored partition that this instance keeps only in memory, not in the ledger. These are the log's
// current end, the mirroring status, and hints for offset look-ups. All snapshots of the partition ([Partition]) share one LocalState,
// which is safe for concurrent use.
type LocalState struct {
	tail   atomic.Pointer[Tail]
	status atomic.Pointer[PartitionStatus]
	offsetHints
}

// Publish makes t the log end that readers see. [LocalState.Retract] withdraws it.
func (l *LocalState) Publish(t Tail) {
	t.Known = true
	l.tail.Store(&t)
}

// Retract withdraws the published log end, for example when this instance stops mirroring the partition.
func (l *LocalState) Retract() { l.tail.Store(nil) }

// Tail returns the latest published log end. The result's Known is false if none is published.
func (l *LocalState) Tail() Tail {
	if t := l.tail.Load(); t != nil {
		return *t
	}
	return Tail{}
}

// SetStatus replaces the partition's status.
func (l *LocalState) SetStatus(s PartitionStatus) { l.status.Store(&s) }

// Status returns the latest status. ok is false if none has been set.
func (l *LocalState) Status() (s PartitionStatus, ok bool) {
	if p := l.status.Load(); p != nil {
		return *p, true
	}
	return PartitionStatus{SourceStart: -1, SourceEnd: -1, SourceEpoch: -1}, false
}
