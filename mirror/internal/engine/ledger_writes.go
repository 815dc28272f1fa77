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

// hasForeignEntry reports whether somebody else has written a newer state of the partition to the ledger. Another instance must then have
// taken the partition over, and the state in memory is outdated (M20). The caller holds mu.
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

// superseded reports whether another instance has taken the partition over, so that this instance must give it up. The sign of that is a
// ledger entry that somebody else has written. The sign is ignored if the partition is paused, closed or not selected by the mirror,
// because such a partition may simply have passed to another mirror.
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

// putWith applies change to a copy of the partition's state, and writes the result to the ledger by calling store. Otherwise it behaves
// like [Partition.put].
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
	// Update the flag Plain, which means that the log may contain hidden batches that nobody has checked for. Only compacted topics are
	// checked, so the flag is set while the topic is not compacted. If a topic with the flag becomes compacted, its log is copied again,
	// because the log cleaner could keep hidden batches in place of visible records.
	//
	// A compacted log that is still one unbroken range of mirrored batches has no hidden batches, so the flag is cleared. The check for
	// hidden batches then runs whenever a further range begins.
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

// putOnLatest loads the partition's newest entry from the ledger, applies change to it, and writes it back. Use it only for a change that
// is right whatever the entry contains, such as storing an error.
func (p *Partition) putOnLatest(ctx context.Context, change func(*ledger.PartitionState)) error {
	p.mu.Lock()
	if !p.hasForeignEntry() {
		p.reload()
	}
	p.mu.Unlock()
	return p.put(ctx, change)
}

// reload loads the partition's newest entry from the ledger into p.rec. A newer entry can come from another instance, from the mirror's
// manager, or from a write that returned an error but was stored.
//
// The result is true if the entry has a different log or state. The caller must then not write anything that it has computed from the old
// entry. If the partition is copying, it halts and reads the end of its log again. The caller holds mu.
func (p *Partition) reload() (moved bool) {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil || s.Record == nil || s.Record.StateEpoch <= p.rec.StateEpoch {
		return false
	}
	was := p.rec
	p.rec = s.Record
	// The code below halts the pipeline if the log has changed. The pipeline must get the new entry only after that, so the call is
	// deferred.
	defer p.setLedgerState(s.Record)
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

// sameLogAndState reports whether two ledger entries of a partition agree in all of these:
//   - the state, such as MIRRORING
//   - the description of the log, and the id of its history (Lineage)
//   - the new copy of a compacted log, if one is being written (Shadow)
//   - the offsets and epochs at which earlier failovers ended mirroring (Pairs)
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

// usableCheckpoint returns the ledger's checkpoint of the partition, which says how far the partition is copied. It returns nil if there is
// none, or if the checkpoint belongs to another history of the log than rec does.
func (p *Partition) usableCheckpoint(rec *ledger.PartitionState) *ledger.Checkpoint {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil || s.Checkpoint == nil || s.Checkpoint.Lineage != rec.Lineage {
		return nil
	}
	cp, l := s.Checkpoint, &rec.Log
	// The ledger divides the log into numbered ranges (generations), and the checkpoint names the range that was current. If that range
	// stayed empty, a newer range may have replaced it. Unless the log was truncated, the checkpoint's position is still right, so apply it
	// to the newer range. Otherwise the position would be lost if an instance died before writing its own checkpoint.
	//
	// That doesn't hold if the range of the checkpoint's last batch is gone too, because the broker may have lost that batch.
	batchGone := cp.Gen >= 0 && !l.HasGeneration(cp.Gen)
	if l.Open() != nil && !l.HasGeneration(cp.Under) && !batchGone && cp.Stands(rec) {
		cp = new(*cp) // a copy, because cp is shared with the instance's copy of the ledger
		cp.Under = l.Open().Gen
	}
	return cp
}
