package ledger

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// ErrLost means that the ledger topic has lost writes that were already read. An unclean election can cause that, and
// so can deleting the topic or its records. The remaining entries are older than the logs that they describe, and can't
// be trusted (H3).
var ErrLost = errors.New("the ledger topic lost writes; compare the partition with its source, then recover or delete the mirror")

// Partition is an immutable snapshot of a mirror partition's ledger entries. Only Live changes, and all snapshots of a
// partition share it.
type Partition struct {
	Topic     string
	Partition int32

	// Err is set if an entry of this partition is unreadable or can't be trusted. Check it first, because Record and
	// Log are then nil. The proxy answers with a retriable error, and the mirror goes to FAILED.
	Err error

	Record     *Record
	Log        *epoch.Log  // = &Record.Log
	Checkpoint *Checkpoint // nil: none
	Command    *Command    // the newest, nil: none
	// RecordOffset is the record's offset in its ledger partition. An instance that has read past it has the record.
	RecordOffset int64
	Live         *Live
	// Home is the ledger partition of the partition's entries.
	Home int32
}

// Pending reports whether the partition, which must have a record, has a command that its owner has not obeyed yet.
func (p *Partition) Pending() bool { return p.Command != nil && p.Command.Seq > p.Record.CommandSeq }

// Desired returns the state that such a partition is in, or on its way to.
func (p *Partition) Desired() State {
	if p.Pending() && p.Command.Desired != "" {
		return p.Command.Desired
	}
	return p.Record.Desired
}

// Stopped reports whether such a partition is STOPPED, and is to stay so.
func (p *Partition) Stopped() bool {
	return p.Record.State == epoch.StateStopped && p.Desired() == epoch.StateStopped
}

// Flows reports whether the partition, which may be nil, is being copied.
func (p *Partition) Flows() bool {
	switch {
	case p == nil || p.Record == nil:
		return false
	case p.Record.Shadow != nil:
		// A compacted log is being copied anew into Shadow. Clients see the old log meanwhile, and that gets no new records.
		return false
	}
	// EPOCH_FENCING only raises the leader epoch that clients see, and then goes on mirroring.
	return p.Record.State == epoch.StateMirroring || p.Record.State == epoch.StateEpochFencing
}

// Tail returns the owner's published tail if it matches this snapshot. Otherwise the result's Known is false.
//
// A tail from before a cut or a change of owner may include batches that are now dead. A tail that is newer than this
// snapshot's chain may include records of a new epoch, which the snapshot would assign to the previous epoch.
func (p *Partition) Tail() Tail {
	if p.Live == nil || p.Log == nil || p.Log.Open() == nil {
		return Tail{}
	}
	if o, t := p.Log.Open(), p.Live.Tail(); o.Kind == epoch.Mirrored && o.Gen == t.Gen && t.Newest <= p.Log.Chain.Newest() {
		return t
	}
	return Tail{}
}

// slot holds one partition's current snapshot and the entries from which the view builds the next.
type slot struct {
	topic     string
	partition int32
	home      int32 // ledger partition
	live      *Live
	cur       atomic.Pointer[Partition] // nil: not a mirror partition

	// View.mu guards the fields below.
	record     *Record
	recordErr  error
	highest    int64 // newest state epoch read since the last tombstone
	checkpoint *Checkpoint
	cpErr      error
	command    *Command
	commandErr error
	recordAt   int64
}

// maxPartition limits the memory that a garbled key can make the view allocate.
const maxPartition = 1 << 17

// setRecord applies a record entry. err is set for an unreadable entry, and both arguments are nil for a tombstone.
func (s *slot) setRecord(r *Record, err error) {
	switch {
	case err != nil:
		s.record = nil
		s.recordErr = err
	case r == nil:
		s.record = nil
		s.recordErr = nil
		s.highest = 0
		s.live = newLive() // a later record is about another log
	case r.StateEpoch <= s.highest:
		// A Writer always raises the state epoch by one, so the ledger must have lost writes.
		s.record = nil
		s.recordErr = fmt.Errorf("ledger entry %q: state epoch %d follows %d: %w", r.Key(), r.StateEpoch, s.highest, ErrLost)
	default:
		s.record = r
		s.recordErr = nil
		s.highest = r.StateEpoch
	}
}

func (s *slot) setCommand(c *Command, err error) {
	s.command = c
	s.commandErr = err
}

func (s *slot) setCheckpoint(c *Checkpoint, err error) {
	s.checkpoint = c
	s.cpErr = err
}

// setLost marks a record that has vanished with the ledger's tail.
func (s *slot) setLost() {
	if s.record != nil || s.recordErr != nil {
		s.record = nil
		s.recordErr = fmt.Errorf("ledger entry %q: gone, it had state epoch %d: %w", RecordKey(s.topic, s.partition), s.highest, ErrLost)
	}
}

// publish builds the partition's next snapshot.
func (s *slot) publish() {
	if s.record == nil && s.recordErr == nil {
		s.cur.Store(nil)
		return
	}
	p := &Partition{
		Topic:        s.topic,
		Partition:    s.partition,
		Live:         s.live,
		Checkpoint:   s.checkpoint,
		Command:      s.command,
		RecordOffset: s.recordAt,
		Home:         s.home,
	}
	switch {
	case s.recordErr != nil:
		p.Err = s.recordErr
	case s.cpErr != nil:
		p.Err = s.cpErr
	case s.commandErr != nil:
		p.Err = s.commandErr
	default:
		p.Record = s.record
		p.Log = &s.record.Log
	}
	s.cur.Store(p)
}
