package ledger

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// ErrLost means that the ledger topic has lost writes that were already read. An unclean leader election can cause that, and so can
// deleting the topic or its records. The remaining entries are older than the logs that they describe, and can't be trusted (H3).
var ErrLost = errors.New("the ledger topic lost writes; compare the partition with its source, then recover or delete the mirror")

// Partition is an immutable snapshot of what the ledger stores about one mirrored partition: its state, its newest checkpoint of progress
// and its newest command. The mirror and the proxy read snapshots without a lock. Only the contents of the field Live change, and all
// snapshots of a partition share them.
type Partition struct {
	Topic     string
	Partition int32

	// Err is set if a ledger entry of this partition is unreadable or can't be trusted. Check Err first, because Record and Log are then
	// nil. The proxy responds with a retriable error, and the mirror treats the partition as FAILED.
	Err error

	Record     *PartitionState
	Log        *epoch.Log  // points to Record.Log
	Checkpoint *Checkpoint // nil if there is none
	Command    *Command    // the newest command, or nil
	// RecordOffset is the offset at which Record is stored in its ledger partition. An instance that has read past this offset has seen
	// this state.
	RecordOffset int64
	Live         *LocalState
	// LedgerPartition is the partition of the ledger topic that stores this partition's entries.
	LedgerPartition int32
}

// Pending reports whether the partition has a command that has not been carried out yet. p.Record must not be nil.
func (p *Partition) Pending() bool { return p.Command != nil && p.Command.Seq > p.Record.CommandSeq }

// Desired returns the state that was last requested for the partition, even if that request has not been carried out yet. p.Record must not
// be nil.
func (p *Partition) Desired() State {
	if p.Pending() && p.Command.Desired != "" {
		return p.Command.Desired
	}
	return p.Record.Desired
}

// Stopped reports whether the partition is STOPPED, and no other state has been requested. p.Record must not be nil.
func (p *Partition) Stopped() bool {
	return p.Record.State == epoch.StateStopped && p.Desired() == epoch.StateStopped
}

// Flows reports whether the mirror is currently copying new records into the partition. p may be nil.
func (p *Partition) Flows() bool {
	switch {
	case p == nil || p.Record == nil:
		return false
	case p.Record.Shadow != nil:
		// A compacted log is being copied anew into Shadow. Meanwhile clients see the old log, which gets no new records.
		return false
	}
	// EPOCH_FENCING only raises the leader epoch that clients see, and then goes on mirroring.
	return p.Record.State == epoch.StateMirroring || p.Record.State == epoch.StateEpochFencing
}

// Tail returns the current end of the partition's log, which this instance keeps in memory while it mirrors the partition. That end changes
// independently of p, which is a snapshot of the ledger. The result's Known is false if there is no such end, or if it doesn't fit p:
//
//   - The end is too old if p shows that the log has since been truncated, or mirrored by another instance. The end may then include
//     batches that are now hidden.
//   - The end is too new if it has a leader epoch that p doesn't list yet. p would assign that epoch's records to the previous epoch.
func (p *Partition) Tail() Tail {
	if p.Live == nil || p.Log == nil || p.Log.Open() == nil {
		return Tail{}
	}
	if o, t := p.Log.Open(), p.Live.Tail(); o.Kind == epoch.Mirrored && o.Gen == t.Gen && t.Newest <= p.Log.Chain.Newest() {
		return t
	}
	return Tail{}
}

// partitionSlot is the mutable in-memory holder of one mirrored partition's ledger entries. It builds an immutable [Partition] snapshot
// from the entries after each change, and keeps the current snapshot for readers that take no lock.
type partitionSlot struct {
	topic           string
	partition       int32
	ledgerPartition int32
	local           *LocalState
	cur             atomic.Pointer[Partition] // the current snapshot; nil if the partition is not mirrored

	// View.mu guards the fields below.
	state             *PartitionState
	stateErr          error
	highestStateEpoch int64 // the highest StateEpoch that was read since the last tombstone
	checkpoint        *Checkpoint
	cpErr             error
	command           *Command
	commandErr        error
	stateOffset       int64
}

// maxPartition is the limit for partition numbers in keys. It bounds the memory that a garbled key can make an instance allocate.
const maxPartition = 1 << 17

// setState stores a partition state that was read from the ledger. err is set for an unreadable entry, and both arguments are nil for a
// tombstone.
func (s *partitionSlot) setState(r *PartitionState, err error) {
	switch {
	case err != nil:
		s.state = nil
		s.stateErr = err
	case r == nil:
		s.state = nil
		s.stateErr = nil
		s.highestStateEpoch = 0
		// The partition was deleted. Drop its end and status, so that they aren't applied to a new partition of the same name.
		s.local = newLocalState()
	case r.StateEpoch <= s.highestStateEpoch:
		// A Writer raises StateEpoch by one with each write. This entry's StateEpoch has not risen, so the ledger must have lost writes.
		s.state = nil
		s.stateErr = fmt.Errorf("ledger entry %q: state epoch %d follows %d: %w", r.Key(), r.StateEpoch, s.highestStateEpoch, ErrLost)
	default:
		s.state = r
		s.stateErr = nil
		s.highestStateEpoch = r.StateEpoch
	}
}

func (s *partitionSlot) setCommand(c *Command, err error) {
	s.command = c
	s.commandErr = err
}

func (s *partitionSlot) setCheckpoint(c *Checkpoint, err error) {
	s.checkpoint = c
	s.cpErr = err
}

// hasCommandOrCheckpoint reports whether the ledger has an entry that may exist without the partition's state, even an unreadable one.
func (s *partitionSlot) hasCommandOrCheckpoint() bool {
	return s.command != nil || s.commandErr != nil || s.checkpoint != nil || s.cpErr != nil
}

// setLost replaces the partition's state with [ErrLost], because the ledger topic has lost the entry.
func (s *partitionSlot) setLost() {
	if s.state != nil || s.stateErr != nil {
		s.state = nil
		s.stateErr = fmt.Errorf("ledger entry %q: gone, it had state epoch %d: %w",
			PartitionKey(s.topic, s.partition), s.highestStateEpoch, ErrLost)
	}
}

// publish builds the partition's next snapshot.
func (s *partitionSlot) publish() {
	if s.state == nil && s.stateErr == nil {
		s.cur.Store(nil)
		return
	}
	p := &Partition{
		Topic:           s.topic,
		Partition:       s.partition,
		Live:            s.local,
		Checkpoint:      s.checkpoint,
		Command:         s.command,
		RecordOffset:    s.stateOffset,
		LedgerPartition: s.ledgerPartition,
	}
	switch {
	case s.stateErr != nil:
		p.Err = s.stateErr
	case s.cpErr != nil:
		p.Err = s.cpErr
	case s.commandErr != nil:
		p.Err = s.commandErr
	default:
		p.Record = s.state
		p.Log = &s.state.Log
	}
	s.cur.Store(p)
}
