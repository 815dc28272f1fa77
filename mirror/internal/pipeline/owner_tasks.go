package pipeline

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// Needs lists the blocking work that a [Pipeline] is waiting for, such as storing a leader epoch in the ledger. The goroutine that manages
// the mirrored partition does this work.
//
// Reading the needs changes nothing: a need stays until it is met, or until the pipeline halts. So the goroutine can simply read them again
// after an error.
type Needs struct {
	// Err says that the pipeline can't continue, and that the partition must fail. Nothing is fetched or sent meanwhile. The partition's
	// goroutine restarts the pipeline after a while, unless the error was made by [fault.NewPermanent].
	Err error
	// HaltReason is why the pipeline has halted itself since the last Start. It is zero if the pipeline has not halted itself.
	HaltReason HaltReason
	// Chore, unless nil, does I/O for which the pipeline has no goroutine, such as writing the spool. The partition's goroutine runs Chore
	// when it has nothing more urgent to do.
	Chore func(context.Context) error

	// The following fields are set only while the pipeline is running.

	// Inspect is a range that another writer has filled in a compacted log. No batch is sent until the range is passed back in
	// [Done].Inspected.
	Inspect *ForeignRange
	// VisibleTail says that a compacted partition is about to be rebuilt in a second log. The pipeline needs the end of the old log, which
	// clients see meanwhile. Nothing is fetched until that end is passed in [Done].VisibleTail.
	VisibleTail bool
	// ReplaceLog says that the rebuilt copy of a compacted partition may be far enough to replace the log that clients see. No write is in
	// flight.
	ReplaceLog bool
	// EndCheck says that the end of the copy must be checked against the source. Nothing is fetched until the check is passed back in
	// [Done].Checked. No batch is queued or in flight, so the end of the copy doesn't move.
	EndCheck *EndCheck
	// Epoch is a leader epoch that begins with the next batch. The batch waits until the epoch is stored in the partition's ledger entry.
	Epoch *Epoch
	// LogStart, unless 0, is the new log start offset to store in the partition's ledger entry.
	LogStart int64
}

// HaltReason says why the mirroring of a partition has halted itself: the destination's log may not end at the expected offset, for example
// after a lost response or a new leader. The end of the log must be read again before mirroring resumes.
type HaltReason struct {
	Why string // a short word, for metrics
	// Force says that the recovery must begin a new range of the log in the ledger, with a new generation number, even if the log is
	// unchanged.
	Force bool
	// Truncate says that the source has a batch at TruncateAt that overlaps the end of the copy. The copy must be truncated to that offset.
	Truncate   bool
	TruncateAt int64
}

// Epoch is a leader epoch of the source partition, with its first offset. A new epoch must be stored in the ledger before its batches are
// written to the destination.
type Epoch struct {
	Epoch int32
	Start int64
}

// EndCheck is a request to check whether the source partition still has the last mirrored records, or whether the copy must be truncated.
// It arises when a Fetch response suggests that the logs have diverged, or when an old source has a new leader.
type EndCheck struct {
	Kind  EndCheckKind
	Epoch int32 // for Diverging
	End   int64 // for Diverging and Unstable
}

// EndCheckKind is the reason for checking whether the source still has the last mirrored records, such as a diverging epoch or
// OFFSET_OUT_OF_RANGE in a Fetch response.
type EndCheckKind uint8

// These are the reasons for an [EndCheck].
const (
	Diverging  EndCheckKind = iota + 1 // the Fetch response contains a diverging epoch and its end offset
	OutOfRange                         // the Fetch response has the error OFFSET_OUT_OF_RANGE
	Unstable                           // the last stable offset is below the position, so an ended transaction is open again (H17)
	NewLeader                          // the source has a new leader, and its Fetch version (below 12) can't report a diverged log
)

// pendingNeeds stores the work that a pipeline has requested from its partition's goroutine, such as handling an error or moving the log
// start. The rest of the pipeline's [Needs] is derived from the write queue and the ledger entry.
type pendingNeeds struct {
	err      error
	endCheck *EndCheck
	start    int64      // the log start may move up to this offset
	wokenFor *queueItem // the partition's goroutine was already woken to store this item's leader epoch in the ledger
}

// Needs returns what the pipeline waits for.
func (p *Pipeline) Needs() Needs {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := Needs{Err: p.todo.err, HaltReason: p.haltReason, Chore: p.spoolJob()}
	if !p.running {
		return n
	}
	if p.unexamined != nil {
		n.Chore = p.examine
	}
	n.Inspect = p.uninspected
	n.VisibleTail = p.rebuilding() && !p.visibleTailKnown()
	if p.todo.start > p.log.Start {
		n.LogStart = p.todo.start
	}
	if p.inflight != nil {
		return n
	}
	n.ReplaceLog = p.replaceDue()
	if len(p.queue) == 0 {
		n.EndCheck = p.todo.endCheck
	} else if head := p.queue[0]; head.epoch != p.log.Chain.Newest() {
		n.Epoch = &Epoch{Epoch: head.epoch, Start: head.base}
	}
	return n
}

// Done reports to a [Pipeline] which of its requested work the partition's goroutine has completed, and how the log has changed. It is the
// argument of [Pipeline.Advance]. Changes of the ledger entry are passed separately, and the zero value only makes the pipeline re-read
// that entry.
type Done struct {
	// Inspected is the range from [Needs].Inspect, if the range contains nothing harmful or a recovery has dealt with it.
	Inspected *ForeignRange
	// VisibleTail is the end of the log that clients see while a compacted partition is rebuilt.
	VisibleTail *ledger.Tail
	// Compared says that the source still has all records that clients see, so [Needs].ReplaceLog can wait.
	Compared bool
	// ReplacedLog says that the rebuilt log has replaced the old log in the ledger, and that clients may see the rebuilt log's end.
	ReplacedLog bool
	// Checked is the check from [Needs].EndCheck, if the copy needs no truncation. CheckedEpoch is the epoch of the source's leader that
	// confirmed this.
	Checked      *EndCheck
	CheckedEpoch int32
	// Postponed is the check from [Needs].EndCheck, if the check should come up again in a second.
	Postponed *EndCheck

	// TruncatedAt is the offset to which the log was truncated. The pipeline then assumes that clients have read no record above this
	// offset.
	TruncatedAt *int64
	// Settled says that all writes of unknown outcome are now hidden from clients, in case they have landed.
	Settled bool
	// Recopy says that the partition is being copied again, and so counts as never having caught up.
	Recopy bool
	// FailedOver says that clients write to the log from now on. It implies Settled and DropAllTxnBuffers.
	FailedOver bool
	TxnBuffer  TxnBufferAction
}

// TxnBufferAction tells a [Pipeline] whether to keep, drop or set aside its transaction buffer, which holds the fetched batches that wait
// for their transactions' markers.
type TxnBufferAction uint8

// These are the actions on a transaction buffer.
const (
	KeepTxnBuffer TxnBufferAction = iota
	DropTxnBuffer                 // the buffer's records are fetched again
	// ParkTxnBuffer sets the buffer aside when a compacted partition begins to be rebuilt. A failover would abandon the rebuild, and then
	// need the buffer.
	ParkTxnBuffer
	DropAllTxnBuffers // also drops a buffer that was set aside
)

// Advance applies the work that the partition's goroutine has completed, and lets a running pipeline continue.
func (p *Pipeline) Advance(d Done) {
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	if d.FailedOver {
		d.Settled = true
		d.Inspected = p.uninspected
		d.TxnBuffer = DropAllTxnBuffers
		p.txns.spool.unused = p.txns.spool.end // No instance that mirrors the partition later needs the spool's entries.
		p.countUnexamined()
	}
	p.applyLogChanges(d)
	if d.Inspected == p.uninspected {
		p.uninspected = nil
	}
	if d.Compared {
		p.comparedAt = time.Now()
	}
	switch q := p.todo.endCheck; {
	case q == nil:
	case q == d.Postponed:
		p.todo.endCheck = nil
		p.fetchNotBefore = time.Now().Add(logStartInterval)
	case q == d.Checked && q.Kind == NewLeader:
		p.todo.endCheck = nil
		p.checkedEpoch = d.CheckedEpoch // the check is repeated if the source gets a newer leader
	case q == d.Checked:
		p.todo.endCheck = nil
		p.fetchNotBefore = time.Now().Add(fault.PauseMin) // the next fetch may get the same response
	}
	if d.VisibleTail != nil {
		p.visibleTail = *d.VisibleTail
	}
	// A compacted partition is rebuilt in a second log. When the rebuild begins (VisibleTail), the end of the old log is published. When
	// the second log has replaced the old log (ReplacedLog), the new end is published. A halted pipeline publishes the new end when it is
	// started.
	if d.VisibleTail != nil || (d.ReplacedLog && p.running) {
		p.publish()
	}
	if p.running {
		p.advance()
	}
}

// applyLogChanges resets the state that the changes in d have made invalid. mu is held.
func (p *Pipeline) applyLogChanges(d Done) {
	if d.TruncatedAt != nil {
		p.maxVisible = *d.TruncatedAt
	}
	if d.Settled {
		p.firstUnsure = -1
		p.unsureInvalid = false
	}
	if d.Recopy {
		p.caughtUpAt = time.Time{}
		p.prio.recopies = true
	}
	switch d.TxnBuffer {
	case KeepTxnBuffer:
	case DropTxnBuffer:
		p.setTxnBuffer(nil)
	case ParkTxnBuffer:
		p.park()
	case DropAllTxnBuffers:
		p.dropTxnBuffers()
	}
}

// Fail sets [Needs].Err. The partition's goroutine calls Fail with nil once it has handled the error.
func (p *Pipeline) Fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.todo.err = err
	if err != nil {
		p.wake()
	}
}

// fail is Fail for the pipeline's own errors. mu is held.
func (p *Pipeline) fail(err error) {
	p.todo.err = err
	p.wake()
}
