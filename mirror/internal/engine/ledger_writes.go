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

// maxTries bounds how many writes of unknown outcome are remembered.
const maxTries = 16

// trying remembers a write before it is made. mu is held.
func (p *Partition) trying(r *ledger.PartitionState) {
	if len(p.tries) == maxTries {
		p.tries = p.tries[1:]
	}
	p.tries = append(p.tries, r)
}

// foreign reports whether the ledger holds a record that this owner has not tried to write. Another instance has then
// acted as the owner, and the state in memory is out of date (M20). mu is held.
func (p *Partition) foreign() bool {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if p.rec == nil || s == nil || s.Record == nil {
		return false // This instance or the ledger has no usable record of the partition, so nothing can be compared.
	}
	if s.Record.StateEpoch <= p.rec.StateEpoch {
		return false // StateEpoch counts the writes of the record, so nobody has written it since this owner did.
	}
	have, err := s.Record.Encode()
	if err != nil {
		return true
	}
	for _, t := range p.tries {
		if b, err := t.Encode(); err == nil && bytes.Equal(b, have) {
			return false
		}
	}
	return true
}

// superseded reports whether another instance has taken the partition over, so that this one must quit. It is false for a partition that
// this mirror doesn't copy now: one that is paused or not selected (idle), or has ended here (closed). Another mirror may rightly have
// written its record.
func (p *Partition) superseded() bool {
	inCharge := !is[idle](p.state) && !is[closed](p.state) && !p.idleOnly
	return inCharge && p.foreign()
}

// supersededBy is the error that ends the partition here.
func (p *Partition) supersededBy() error {
	return fmt.Errorf("the ledger has a record of %s/%d that this instance did not write: %w", p.topic, p.partition, ledger.ErrFenced)
}

// errMoved says that the ledger has a newer record than the one that a change
// was computed from: nothing was written, compute it again.
var errMoved = errors.New("the ledger has a newer record of the partition")

// put applies change to a copy of the record, writes it and adopts it. It returns errMoved instead if the ledger has a
// newer record with another log or state, because the caller computed its change from the old one.
func (p *Partition) put(ctx context.Context, change func(*ledger.PartitionState)) error {
	return p.putBy(ctx, p.eng.Store.Put, change)
}

// putBy is put with another way to store the record.
func (p *Partition) putBy(ctx context.Context, store func(context.Context, *ledger.PartitionState) error, change func(*ledger.PartitionState)) error {
	p.mu.Lock()
	if p.foreign() {
		p.mu.Unlock()
		return p.supersededBy()
	}
	moved := p.reload()
	base := p.rec
	p.mu.Unlock()
	if moved {
		return errMoved
	}
	next := base.Next()
	change(next)
	// Plain says that the topic was uncompacted for a while, when nobody looked for hidden batches. The log cleaner could keep those in
	// place of visible records, so such a log is rebuilt once it is compacted. Plain is cleared, to spare that rebuild, if the log is still
	// one unbroken stretch of mirrored batches (one span), because that has hidden nothing. Each later span is checked as it begins.
	inFirstGeneration := base.State == epoch.StateMirroring && len(base.Log.Spans) <= 1
	next.Plain = !p.compacted || (next.Plain && !inFirstGeneration)
	if !next.State.Valid() {
		return fmt.Errorf("ledger: state %q is invalid, so nothing is written: this is a bug in Lockstep", next.State)
	}
	p.mu.Lock()
	p.trying(next)
	p.mu.Unlock()
	if err := store(ctx, next); err != nil {
		return fmt.Errorf("ledger: %w", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.eng.Store.Partition(p.topic, p.partition); s != nil && s.Record != nil && s.Record.StateEpoch == next.StateEpoch {
		next = s.Record // the same as it was read back, which spares each partition a copy
	}
	p.setRecord(next)
	p.tries = nil
	return nil
}

// setRecord adopts a record. mu is held.
func (p *Partition) setRecord(rec *ledger.PartitionState) {
	p.rec = rec
	p.pipe.SetRecord(rec, p.live)
}

// putAnyway is like put, for a change that depends on neither the log nor the state.
func (p *Partition) putAnyway(ctx context.Context, change func(*ledger.PartitionState)) error {
	p.mu.Lock()
	if !p.foreign() {
		p.reload()
	}
	p.mu.Unlock()
	return p.put(ctx, change)
}

// reload adopts the newest ledger record. That may come from a write of unknown outcome, from the manager, or from
// another owner. moved reports that the log or the state has changed. A running partition then goes into recovery, and
// the caller must not write anything that it computed from the old record. mu is held.
func (p *Partition) reload() (moved bool) {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil || s.Record == nil || s.Record.StateEpoch <= p.rec.StateEpoch {
		return false
	}
	was := p.rec
	p.rec = s.Record
	defer p.setRecord(s.Record) // last, because the pipeline must not go on in a log that has moved
	if is[running](p.state) {
		p.failIfRecreated()
	}
	if sameLogAndState(was, s) {
		return false // What the caller has computed from the old record still holds.
	}
	if s, ok := p.state.(interface{ forgetCut() }); ok {
		s.forgetCut()
	}
	if is[running](p.state) || is[recovering](p.state) {
		p.slog.Warn("the partition's record in the ledger has changed: the log is read again")
		p.doubt(regen{why: "ledger", force: true})
	}
	return true
}

// sameLogAndState reports whether the ledger's entry has the same state and the same logs as an earlier record. Lineage identifies the
// log's history, Shadow is the second log of a rebuild, and Pairs say what the log shares with other clusters' logs.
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

// usable returns the ledger's checkpoint if it belongs to rec's lineage, or else nil.
func (p *Partition) usable(rec *ledger.PartitionState) *ledger.Checkpoint {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil || s.Checkpoint == nil || s.Checkpoint.Lineage != rec.Lineage {
		return nil
	}
	cp, l := s.Checkpoint, &rec.Log
	// A new generation replaces the one that the checkpoint names, if that has no batch. The position still holds unless the log
	// was cut, so an owner that dies before its first checkpoint leaves as much as it has found.
	if l.Open() != nil && !l.HasGeneration(cp.Under) && cp.Stands(rec) {
		cp = new(*cp) // the view's is shared
		cp.Under = l.Open().Gen
	}
	return cp
}
