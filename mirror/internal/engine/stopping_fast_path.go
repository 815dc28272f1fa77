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

// A stop is the failover of a partition. Most partitions that a switch stops are clean: the destination has confirmed all that the source
// has, and nothing waits in the window, the buffer for records behind an open transaction. Such a partition takes the same steps as any
// other, with two short cuts (W26). It reads only its log's last batch. And STOPPING is not written by itself, but with the next write,
// which is mostly STOPPED. Until then the stop changes nothing in the log, and the pending command makes a new owner start over.
//
// At the first doubt, the partition writes STOPPING and reads its log as usual.

// cleanEnd is the end of a log that its owner has no doubt about. The zero value stands for a partition that isn't clean.
type cleanEnd struct {
	stateEpoch int64
	leader     conns.Leader
	tail       destlog.Tail
	end        int64 // physical
	windowed   bool  // a drained window proves that no transaction is open there
}

// cleanEnd returns the zero value unless the partition is clean. mu is held.
func (p *Partition) cleanEnd() cleanEnd {
	s := p.pipe.Snapshot()
	if !p.undoubted(&s) {
		return cleanEnd{}
	}
	if s.Expected == 0 && max(s.Tail.Position, p.rec.Log.Start) > 0 {
		// The source has had records, but the broker's log here still ends at offset 0. From Kafka 4.5 on, such a log refuses a producer
		// that moves here, so the full stop must write a filler record first (W20).
		return cleanEnd{}
	}
	return cleanEnd{p.rec.StateEpoch, p.dst, s.Tail, s.Expected, s.Window.Open}
}

// undoubted reports whether the log is known to end at the pipeline's tail, and nothing waits to be written. mu is held. The tail is the
// last write that the broker has confirmed.
func (p *Partition) undoubted(s *pipeline.Snapshot) bool {
	switch open := p.rec.Log.Open(); {
	case p.rec.State != epoch.StateMirroring && p.rec.State != epoch.StateStopping:
		return false // The partition neither mirrors nor stops.
	case !p.everRan:
		return false // This owner has not found the end of the log yet.
	case len(p.tries) > 0:
		return false // A write to the ledger has failed, and may have landed.
	case p.rec.Shadow != nil, p.awaits > s.Tail.Position:
		// The compacted log is being copied again, or has hidden batches whose records the mirror has yet to write behind them. The log
		// cleaner would keep the hidden ones, so the full stop must mend that (H1).
		return false
	case open == nil, open.Kind != epoch.Mirrored:
		return false // The log doesn't end in mirrored records, so mirroring has not begun.
	case open.PEpoch != p.dst.Epoch, destlog.Reachable(p.rec, p.dst) != nil:
		return false // The destination has had an election, or its log can't be reached.
	case s.Busy, s.Window.Open && !s.Window.Drained:
		return false // Batches are queued or in flight, or the window still has records or an open transaction.
	case s.Suspect != nil:
		return false // Somebody else has written to this compacted log, and those batches have not been inspected.
	case p.pipe.Written().Unsure >= 0:
		return false // The outcome of a write is unknown.
	case p.pipe.Needs().Err != nil:
		return false // The partition is about to fail.
	}
	return true
}

// stopClean begins the stop of a switch without a ledger write, if the partition is clean. mu is held.
func (p *Partition) stopClean(cmd *ledger.Command) bool {
	// v is the result of catching up with the source, which comes before a stop.
	v := p.probe.stop
	if cmd == nil || cmd.Desired != epoch.StateStopped || cmd.By.Mark == 0 {
		return false // There is no stop, or it is an operator's. Only a switch gives its commands a mark.
	}
	if v.Seq != cmd.Seq {
		return false // What is known about catching up belongs to another command.
	}
	p.look()
	switch {
	case is[complete](p.state):
		// The switch has found the copy at the source's end, and has halted it there.
	case !is[running](p.state):
		return false // The partition isn't copying, so its last confirmed write may not be the end of the log.
	case p.forLostSource(cmd.By.Mark):
		return false // A lost source can't confirm that the copy has everything.
	case !v.Asked || v.Why != "":
		return false // The source has not told its end (Asked), or catching up was given up, for the reason in Why.
	}
	at := p.cleanEnd()
	if at == (cleanEnd{}) {
		return false // The end of the log is in doubt, or something has yet to be written.
	}
	if at.tail.Position < p.probe.high.offset {
		return false // The copy ends below the source's end. The spool may have what is missing, and the short cut would skip it.
	}

	r := *p.rec // a copy, because the ledger's view shares the record
	note(&r, cmd, true)
	r.State = epoch.StateStopping
	r.Error = ""
	r.Retries = 0
	p.setRecord(&r)
	p.pipe.SetError("", false)
	p.enter("")
	p.become(&stopping{Partition: p, since: time.Now(), clean: at, unwritten: true})
	return true
}

// cleanReading is what a stop needs to know about a clean log.
type cleanReading struct {
	read   epoch.StopReading
	opened epoch.StopOpened
	lastTS int64
}

var errNotClean = errors.New("the log does not end where its owner has left it")

// answerClean answers the stop's steps up to the last one, unless the log turns out not to be clean.
func (p *stopping) answerClean(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState) {
	p.mu.Lock()
	at := p.clean
	same := at == p.cleanEnd() // the pipeline has flowed until it was halted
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

// stableAt fails unless all of the log up to its clean end, and nothing more, is replicated and outside of transactions.
func (p *Partition) stableAt(ctx context.Context, at cleanEnd) error {
	stable, err := p.eng.ends.dst.Stable(ctx, at.leader.Addr, p.topic, p.partition, at.leader.Epoch)
	if err == nil && stable != at.end {
		return errNotClean
	}
	return err
}

// readClean reads a log as stopRead and stopLook do.
func (p *Partition) readClean(ctx context.Context, at cleanEnd, l *epoch.Log) (_ *cleanReading, err error) {
	if err := p.stableAt(ctx, at); err != nil {
		return nil, err
	}
	dst := at.leader
	m := destlog.Written{Known: true, Tail: at.tail, Unsure: -1}
	ph := destlog.Ends{End: at.end, Bound: at.end}
	// The log start costs a request, and matters only if more than the last batch is read. That is so for a compacted log, which is
	// searched for hidden batches, and if the last batch is not this mirror's newest write. Otherwise, if retention has taken the last
	// batch, the read fails.
	if at.end > 0 && (p.compacted || !at.endsInOpenGeneration(l)) {
		ph.Start, err = p.eng.ends.dst.Look(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Earliest)
		if err != nil {
			return nil, err
		}
	}
	// The source has nothing beyond the position, so no window and no spool has.
	r := &cleanReading{read: epoch.StopReading{PEpoch: dst.Epoch, PEnd: at.end, WindowDone: true}}
	return r, p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		got, err := p.dest.Reread(ctx, c, l, dst, ph, nil, m)
		if err == nil && p.compacted {
			err = p.dest.GivenUp(ctx, c, l, dst, ph, 0, &got.Recovered)
		}
		if err != nil {
			return err
		}
		m.Passed(l, ph, nil, nil, &got.Recovered)
		if got.Foreign > 0 || got.Lost {
			return errNotClean // Somebody else has written to the log, or it has lost records.
		}
		if max(got.Position, l.Start) != at.tail.Position {
			return errNotClean // The log gives another position than the owner remembers.
		}
		r.read.Recovered = got.Recovered
		r.lastTS = got.LastTS
		r.read.Recovered.Open = got.Open && !at.windowed
		opened, err := p.dest.Look(ctx, c, l, dst, &r.read, ph.Start)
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

// endsInOpenGeneration reports whether the broker's log ends with the last confirmed write, and that belongs to the generation that is
// being written. The mirror begins a new generation of batches when it recovers or cuts the log.
func (at cleanEnd) endsInOpenGeneration(l *epoch.Log) bool {
	return at.tail.Gen == l.Open().Gen && at.tail.P == at.end
}

// Stopping reports whether the partition is STOPPING or complete, which the ledger may not say.
func (p *Partition) Stopping() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return is[stopping](p.state) || is[complete](p.state)
}
