package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// maxUnconfirmed is how many ledger writes with an unknown outcome a partition remembers.
const maxUnconfirmed = 16

// rememberWrite remembers r before r is written to the ledger. If the write returns an error but is stored anyway, hasForeignEntry can then
// recognise the entry as this instance's own. The caller holds mu.
func (p *Partition) rememberWrite(r *ledger.PartitionState) {
	if len(p.unconfirmed) == maxUnconfirmed {
		p.unconfirmed = p.unconfirmed[1:]
	}
	p.unconfirmed = append(p.unconfirmed, r)
}

// hasForeignEntry reports whether the ledger has a newer state of the partition that this instance has not tried to write. Another instance
// must then have taken the partition over, and the state in memory is outdated (M20). The caller holds mu.
func (p *Partition) hasForeignEntry() bool {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if p.rec == nil || s == nil || s.Record == nil {
		return false // This instance or the ledger has no usable state of the partition, so there is nothing to compare.
	}
	if s.Record.StateEpoch <= p.rec.StateEpoch {
		return false // StateEpoch grows with each write of the entry, so the ledger has nothing newer than p.rec.
	}
	have, err := s.Record.Encode()
	if err != nil {
		return true
	}
	for _, t := range p.unconfirmed {
		if b, err := t.Encode(); err == nil && bytes.Equal(b, have) {
			return false
		}
	}
	return true
}

// superseded reports whether another instance has taken the partition over, so that this instance must give the partition up. It returns
// false for a partition that is paused, not selected by the mirror, or closed. Another mirror may rightly have written the ledger entry of
// such a partition.
func (p *Partition) superseded() bool {
	inCharge := !is[idle](p.state) && !is[closed](p.state) && !p.unselected
	return inCharge && p.hasForeignEntry()
}

// supersededError returns the error with which this instance gives the partition up after another instance has taken it over.
func (p *Partition) supersededError() error {
	return fmt.Errorf("the ledger has a record of %s/%d that this instance did not write: %w", p.topic, p.partition, ledger.ErrFenced)
}

// errStaleState says that a change was not written, because it was computed from an outdated state of the partition. The caller must
// compute the change again.
var errStaleState = errors.New("the ledger has a newer record of the partition")

// put applies change to a copy of the partition's state, writes the copy to the ledger, and stores it in p.rec. If the ledger already has a
// newer entry with a different log or state, put writes nothing and returns errStaleState. The caller's change is then based on an outdated
// entry.
func (p *Partition) put(ctx context.Context, change func(*ledger.PartitionState)) error {
	return p.putWith(ctx, p.eng.Store.Put, change)
}

// putWith is like put, but calls store to write the entry.
func (p *Partition) putWith(
	ctx context.Context,
	store func(context.Context, *ledger.PartitionState) error,
	change func(*ledger.PartitionState),
) error {
	p.mu.Lock()
	if p.hasForeignEntry() {
		p.mu.Unlock()
		return p.supersededError()
	}
	moved := p.reload()
	base := p.rec
	p.mu.Unlock()
	if moved {
		return errStaleState
	}
	next := base.Next()
	change(next)
	// Plain says that the topic was uncompacted for some time, during which nobody checked for hidden batches. The log cleaner could keep
	// hidden batches in place of visible records, so such a log is rebuilt once the topic is compacted.
	//
	// A log that is still one unbroken range of mirrored batches (one span) has no hidden batches. Plain is then cleared, which avoids the
	// rebuild. Each later span is checked when it is opened.
	inFirstGeneration := base.State == epoch.StateMirroring && len(base.Log.Spans) <= 1
	next.Plain = !p.compacted || (next.Plain && !inFirstGeneration)
	if !next.State.Valid() {
		return fmt.Errorf("ledger: state %q is invalid, so nothing is written: this is a bug in Lockstep", next.State)
	}
	p.mu.Lock()
	p.rememberWrite(next)
	p.mu.Unlock()
	if err := store(ctx, next); err != nil {
		return fmt.Errorf("ledger: %w", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.eng.Store.Partition(p.topic, p.partition); s != nil && s.Record != nil && s.Record.StateEpoch == next.StateEpoch {
		next = s.Record // Share the equal value that was read back from the ledger, to save memory.
	}
	p.setLedgerState(next)
	p.unconfirmed = nil
	return nil
}

// setLedgerState stores rec as the partition's current state, in p.rec and in the pipeline. The caller holds mu.
func (p *Partition) setLedgerState(rec *ledger.PartitionState) {
	p.rec = rec
	p.pipe.SetLedgerEntry(rec, p.shared)
}

// putOnLatest is like put, but first loads the newest entry from the ledger. It is for changes that depend on neither the log nor the
// state.
func (p *Partition) putOnLatest(ctx context.Context, change func(*ledger.PartitionState)) error {
	p.mu.Lock()
	if !p.hasForeignEntry() {
		p.reload()
	}
	p.mu.Unlock()
	return p.put(ctx, change)
}

// reload loads the partition's newest entry from the ledger into p.rec. A newer entry can come from a write with an unknown outcome, from
// the mirror's manager, or from another instance.
//
// moved reports that the log or the state has changed. A running partition then goes into recovery, and the caller must not write anything
// that it has computed from the old entry. The caller holds mu.
func (p *Partition) reload() (moved bool) {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil || s.Record == nil || s.Record.StateEpoch <= p.rec.StateEpoch {
		return false
	}
	was := p.rec
	p.rec = s.Record
	defer p.setLedgerState(s.Record) // Update the pipeline last, because it must be halted before it sees a changed log.
	if is[running](p.state) {
		p.failIfRecreated()
	}
	if sameLogAndState(was, s) {
		return false // What the caller has computed from the old entry is still valid.
	}
	if s, ok := p.state.(interface{ forgetResumePoint() }); ok {
		s.forgetResumePoint()
	}
	if is[running](p.state) || is[recovering](p.state) {
		p.slog.Warn("the partition's record in the ledger has changed: the log is read again")
		p.requestRecovery(recoveryRequest{why: "ledger", force: true})
	}
	return true
}

// sameLogAndState reports whether two ledger entries of a partition, was and now, have the same state and the same logs. Lineage is the id
// of the log's history. Shadow is the replacement log while a compacted log is copied again. Pairs say up to where the log agrees with
// other clusters' logs.
func sameLogAndState(was *ledger.PartitionState, now *ledger.Partition) bool {
	return was.State == now.Record.State &&
		was.Lineage == now.Record.Lineage &&
		reflect.DeepEqual(&was.Log, now.Log) &&
		reflect.DeepEqual(was.Shadow, now.Record.Shadow) &&
		slices.Equal(was.Pairs, now.Record.Pairs)
}

func genOf(l *epoch.Log) int16 {
	if l == nil || l.Open() == nil {
		return -1
	}
	return l.Open().Gen
}

// usableCheckpoint returns the partition's checkpoint in the ledger. It returns nil unless the checkpoint has the same lineage, the id of
// the log's history, as rec.
func (p *Partition) usableCheckpoint(rec *ledger.PartitionState) *ledger.Checkpoint {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil || s.Checkpoint == nil || s.Checkpoint.Lineage != rec.Lineage {
		return nil
	}
	cp, l := s.Checkpoint, &rec.Log
	// Mirrored batches carry a generation number, and the checkpoint names the generation that was current when it was taken. If that
	// generation had no batch, a recovery has replaced it with a newer one. The checkpoint's position is still valid unless the log was
	// truncated, so the checkpoint is applied to the newer generation. The position is thus not lost if an instance dies before it writes
	// its own checkpoint.
	if l.Open() != nil && !l.HasGeneration(cp.Under) && cp.Stands(rec) {
		cp = new(*cp) // a copy, because cp is shared with the instance's copy of the ledger
		cp.Under = l.Open().Gen
	}
	return cp
}
