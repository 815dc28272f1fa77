package engine

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Most partitions that a switch fails over are clean: the destination has acknowledged all of the source's records, and no records wait
// behind an open transaction. A clean partition takes a fast path through the failover, which differs in two ways (W26):
//   - Only the log's last batch is read.
//   - The ledger goes straight from MIRRORING to STOPPED, without a write for STOPPING. The failover changes nothing in the log before
//     that, so another instance can safely start it again.
//
// If any check fails, the partition writes STOPPING and reads its log as usual.

// cleanEnd is the end of a destination log that is known for certain, because every write was acknowledged and nothing waits to be written.
// With it, a switch can fail the partition over after reading only the last batch. The zero value means that the end is not certain.
type cleanEnd struct {
	stateEpoch int64
	leader     conns.Leader
	tail       destlog.Tail
	end        int64 // the broker's end offset
	// bufferDrained says that the transaction buffer was in use and is drained, which proves that no transaction is open at the log's end.
	bufferDrained bool
}

// cleanEnd returns the end of the destination's log if that end is certain, and nothing remains to be written. A failover then needs to
// read only the last batch. Otherwise cleanEnd returns the zero value. The caller holds mu.
func (p *Partition) cleanEnd() cleanEnd {
	s := p.pipe.Snapshot()
	if !p.endsAtTail(&s) {
		return cleanEnd{}
	}
	if s.Expected == 0 && max(s.Tail.Position, p.rec.Log.Start) > 0 {
		// The source has had records, but the destination broker's log still ends at offset 0. From Kafka 4.5 on, such a log refuses a
		// producer that moves to it. So the failover must take the normal path, which first writes an empty record (W20).
		return cleanEnd{}
	}
	return cleanEnd{p.rec.StateEpoch, p.dst, s.Tail, s.Expected, s.TxnBuffer.Open}
}

// endsAtTail reports whether the log is known to end with the last write that the broker has acknowledged, and nothing waits to be written.
// The caller holds mu.
func (p *Partition) endsAtTail(s *pipeline.Snapshot) bool {
	switch open := p.rec.Log.Open(); {
	case p.rec.State != epoch.StateMirroring && p.rec.State != epoch.StateStopping:
		return false // The partition is neither mirroring nor failing over.
	case !p.tailKnown:
		return false // This instance has not found the end of the log yet.
	case len(p.unconfirmed) > 0:
		return false // A ledger write has returned an error, but may have been stored.
	case p.rec.Shadow != nil, p.uncopiedEnd > s.Tail.Position:
		// The compacted log has hidden batches that the log cleaner could keep in place of visible records (H1). The mirror has not
		// finished writing the records that supersede them, so a failover must first repair the log.
		return false
	case open == nil, open.Kind != epoch.Mirrored:
		return false // The log doesn't end in mirrored records, so mirroring has not begun.
	case open.PEpoch != p.dst.Epoch, destlog.CheckReachable(p.rec, p.dst) != nil:
		return false // The destination has had an election, or its log can't be reached.
	case s.Busy, s.TxnBuffer.Open && !s.TxnBuffer.Drained:
		return false // Batches are queued or in flight, or the transaction buffer still has records or an open transaction.
	case s.Uninspected != nil:
		return false // Somebody else has written to this compacted log, and those batches have not been inspected.
	case p.pipe.WriteHistory().Unsure >= 0:
		return false // The outcome of a write is unknown.
	case p.pipe.Needs().Err != nil:
		return false // The partition is about to fail.
	}
	return true
}

// tryFastFailover begins the failover that a switch has requested, if the copy is known to be complete. To save time, it enters STOPPING in
// memory only, without a ledger write. It reports whether it has begun the failover. The caller holds mu.
func (p *Partition) tryFastFailover(cmd *ledger.Command) bool {
	// v is the result of waiting for the copy to catch up with the source before the failover.
	v := p.probe.permit
	if cmd == nil || cmd.Desired != epoch.StateStopped || cmd.By.Mark == 0 {
		// There is no failover command, or the command is an operator's. By.Mark is the sequence number of a switch, and is 0 for an
		// operator's command.
		return false
	}
	if v.Seq != cmd.Seq {
		return false // The result of catching up belongs to another command.
	}
	p.syncState()
	switch {
	case is[caughtUp](p.state):
		// The switch has found that the copy reaches the source's end, and has halted the partition.
	case !is[running](p.state):
		return false // The partition isn't copying, so its last acknowledged write may not be the end of the log.
	case p.isLostSourceSwitch(cmd.By.Mark):
		return false // A lost source can't confirm that the copy has everything.
	case !v.SourceResponded || v.Why != "":
		return false // The source has not reported its end offset, or catching up was abandoned for the reason in Why.
	}
	at := p.cleanEnd()
	if at == (cleanEnd{}) {
		return false // The end of the log is uncertain, or something has yet to be written.
	}
	if at.tail.Position < p.probe.high.offset {
		// The copy ends below the source's end. The spool may have the missing records, and the fast path would skip them.
		return false
	}

	r := *p.rec // a copy, because p.rec is shared with the instance's copy of the ledger
	ackCommand(&r, cmd, true)
	r.State = epoch.StateStopping
	r.Error = ""
	r.Retries = 0
	p.setLedgerState(&r)
	p.pipe.SetError("", false)
	p.enter("")
	p.become(&stopping{Partition: p, since: time.Now(), clean: at, stateUnwritten: true})
	return true
}

// cleanReading holds what a failover must know about the end of the destination's log: the end offsets, the leader epoch and the last
// timestamp. If a switch already knows where the log ends, reading the last batch is enough to get these values.
type cleanReading struct {
	read   epoch.StopReading
	opened epoch.StopOpened
	lastTS int64
}

var errNotClean = errors.New("the log does not end where its owner has left it")

// readOnFastPath shortens a failover whose log end is already known. It reads only the log's last batch, and stores the log's end in st.
// The failover can then go straight on to store STOPPED in the ledger. If the log doesn't end where expected, st stays unchanged, and the
// failover reads the log as usual.
func (p *stopping) readOnFastPath(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState) {
	p.mu.Lock()
	at := p.clean
	same := at == p.cleanEnd() // the pipeline may have appended more batches before it halted
	p.clean = cleanEnd{}
	p.mu.Unlock()
	if !same {
		return
	}
	r, err := p.readClean(ctx, at, &rec.Log)
	if err != nil {
		p.slog.Debug("the failover reads the log again", "err", err)
		return
	}
	st.Read = &r.read
	st.Opened = &r.opened
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastTS = r.lastTS
}

// checkStableEnd returns an error unless the destination's last stable offset equals at.end. Everything up to at.end is then replicated,
// and no transaction is open below it.
func (p *Partition) checkStableEnd(ctx context.Context, at cleanEnd) error {
	stable, err := p.eng.ends.dst.StableOffset(ctx, at.leader.Addr, p.topic, p.partition, at.leader.Epoch)
	if err == nil && stable != at.end {
		return errNotClean
	}
	return err
}

// readClean confirms that the destination's log ends where this instance expects, and returns what a failover must know about that end. It
// usually reads only the last batch. It returns errNotClean if the log ends elsewhere.
func (p *Partition) readClean(ctx context.Context, at cleanEnd, l *epoch.Log) (_ *cleanReading, err error) {
	if err := p.checkStableEnd(ctx, at); err != nil {
		return nil, err
	}
	dst := at.leader
	m := destlog.WriteHistory{Known: true, Tail: at.tail, Unsure: -1}
	ph := destlog.Ends{End: at.end, Bound: at.end}
	// Request the log start only if more than the last batch will be read. That is so if the log is compacted, or if its last batch is not
	// this mirror's newest write. Without the log start, the read fails if retention has deleted the last batch. The failover then reads
	// the log as usual.
	if at.end > 0 && (p.compacted || !at.endsInOpenGeneration(l)) {
		ph.Start, err = p.eng.ends.dst.ListOffset(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Earliest)
		if err != nil {
			return nil, err
		}
	}
	// The source has no records beyond the copy's end, so neither the transaction buffer nor the spool has any.
	r := &cleanReading{read: epoch.StopReading{PEpoch: dst.Epoch, PEnd: at.end, WindowDone: true}}
	return r, p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		got, err := p.dest.Reread(ctx, c, l, dst, ph, nil, m)
		if err == nil && p.compacted {
			err = p.dest.FindAbandonedWrites(ctx, c, l, dst, ph, 0, &got.Recovered)
		}
		if err != nil {
			return err
		}
		m.AddSkippedOffsets(l, ph, nil, nil, &got.Recovered)
		if got.Foreign > 0 || got.Lost {
			return errNotClean // Somebody else has written to the log, or the log has lost records.
		}
		if max(got.Position, l.Start) != at.tail.Position {
			// According to the log, the next offset to mirror differs from the offset that this instance remembers.
			return errNotClean
		}
		r.read.Recovered = got.Recovered
		r.lastTS = got.LastTS
		r.read.Recovered.Open = got.Open && !at.bufferDrained
		opened, err := p.dest.ReadFailoverEnd(ctx, c, l, dst, &r.read, ph.Start)
		if err != nil {
			return err
		}
		r.opened = *opened
		if opened.PEnd != at.end {
			return errNotClean
		}
		return nil
	})
}

// endsInOpenGeneration reports whether the broker's last batch is the mirror's last acknowledged write, and belongs to the newest range
// (generation) of the log. If so, reading that one batch is enough to confirm the log's end.
func (at cleanEnd) endsInOpenGeneration(l *epoch.Log) bool {
	return at.tail.Gen == l.Open().Gen && at.tail.P == at.end
}

// Stopping reports whether the partition is failing over, or was halted by a switch to fail over later. In both cases, the ledger may still
// say MIRRORING.
func (p *Partition) Stopping() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return is[stopping](p.state) || is[caughtUp](p.state)
}
