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

	// Inspect is a range of a compacted log that somebody other than the mirror has written. Compaction could keep those records and delete
	// mirrored ones. No batch is sent until the range is passed back in [Done].Inspected.
	Inspect *ForeignRange
	// VisibleTail says that a compacted partition is about to be rebuilt in a second log. The pipeline needs the end of the old log, which
	// clients see meanwhile. Nothing is fetched until that end is passed in [Done].VisibleTail.
	VisibleTail bool
	// ReplaceLog applies while a compacted partition is written a second time, and clients still read the first copy. It says that the
	// second copy may now be complete, and ready to replace the first. No write is in flight.
	ReplaceLog bool
	// EndCheck says that the end of the copy must be checked against the source. Nothing is fetched until the check is passed back in
	// [Done].Checked. No batch is queued or in flight, so the end of the copy doesn't move.
	EndCheck *EndCheck
	// Epoch is a leader epoch that begins with the next batch. The batch waits until the epoch is stored in the partition's ledger entry.
	Epoch *Epoch
	// LogStart, unless 0, is the new log start offset to store in the partition's ledger entry.
	LogStart int64
}

// HaltReason says why the mirroring of a partition has halted itself. The usual cause is that the end of the destination's log has become
// uncertain, as after a lost response or a change of the leader. The end of the log must be read again before mirroring resumes.
type HaltReason struct {
	Why string // a short word, for metrics
	// Force makes mirroring resume in a new range of the log, even if the log looks unchanged. The ledger then hides the earlier batches
	// that must not be shown, such as a batch that has landed at the wrong offset.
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
// It arises when a Fetch response suggests that the logs have diverged. If the source's Fetch version is below 12, it also arises for each
// new leader.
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
	start    int64 // the log start may move up to this offset
	// wokenFor is the queued item whose leader epoch the partition's goroutine was last woken to store in the ledger, or nil.
	wokenFor *queueItem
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

// Done lists the work that a partition's goroutine has completed for the partition's [Pipeline], and how the log has changed. It is the
// argument of [Pipeline.Advance].
//
// A changed ledger entry is passed with [Pipeline.SetLedgerEntry] instead. An empty Done then makes the pipeline act on the new entry.
type Done struct {
	// Inspected passes back [Needs].Inspect, a range of the log that somebody other than the mirror has written. It says that those records
	// no longer endanger mirrored ones under compaction, so writing may continue.
	Inspected *ForeignRange
	// VisibleTail is the end of the log that clients see while a compacted partition is rebuilt.
	VisibleTail *ledger.Tail
	// Compared says that the source was checked, and still has all records that clients see. An incomplete second copy of a compacted
	// partition then must not replace the first yet. So [Needs].ReplaceLog is not set for that copy for a second.
	Compared bool
	// ReplacedLog says that the rebuilt log has replaced the old log in the ledger, and that clients may see the rebuilt log's end.
	ReplacedLog bool
	// Checked passes back [Needs].EndCheck if the source still has the last mirrored records, so that fetching may continue. CheckedEpoch
	// is the epoch of the source's leader that confirmed this.
	Checked      *EndCheck
	CheckedEpoch int32
	// Postponed is the check from [Needs].EndCheck, if the check should come up again in a second.
	Postponed *EndCheck

	// TruncatedAt is the offset to which the log was truncated. It becomes the new [Snapshot].MaxVisible, so a consumer that is beyond this
	// offset no longer waits for the truncated records to come back.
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
	// ParkTxnBuffer sets the buffer aside when a compacted partition begins to be written a second time. A failover would abandon the
	// second copy, and append the buffer's committed records to the first copy.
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
	// While a compacted partition is written a second time, clients read the first copy. This instance's proxy must know where the visible
	// copy ends. So it is told when the second copy begins (VisibleTail), and when that copy replaces the first (ReplacedLog). A halted
	// pipeline reports the replacement when it is started.
	if d.VisibleTail != nil || (d.ReplacedLog && p.running) {
		p.publish()
	}
	if p.running {
		p.advance()
	}
}

// applyLogChanges applies the fields of d that describe changes of the log: a truncation, the hiding of writes with an unknown outcome, or
// a new copy from the start. It also drops or sets aside the transaction buffer, as d says. mu is held.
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

// Fail reports an error that stops the pipeline from fetching and writing, and wakes the partition's goroutine. That goroutine finds the
// error in [Needs].Err. Once it has handled the error, it clears the error with Fail(nil).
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
