package engine

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
)

// Clients wait while a switch stops its partitions, and most of those are clean: all that the source has is confirmed,
// and nothing waits in a window. Such a partition takes the same steps as any other, with two short cuts (W26):
//
//   - STOPPING is not written by itself, but with the partition's next write, which is mostly STOPPED. Until then the stop
//     changes nothing in the log, and the pending command makes a new owner start over.
//   - The log's last batch may have been read while the switch was ARMED. That reading counts if the leader still has the
//     same epoch and the same end, because it has then neither lost nor appended a batch.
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
	s, open := p.pipe.Snapshot(), p.rec.Log.Open()
	switch {
	case !p.everRan, len(p.tries) > 0, p.rec.Shadow != nil, p.awaits > s.Tail.Position,
		open == nil, open.Kind != epoch.Mirrored, open.PEpoch != p.dst.Epoch, destlog.Reachable(p.rec, p.dst) != nil,
		s.Busy, s.Window.Open && !s.Window.Drained, s.Suspect != nil, p.pipe.Written().Unsure >= 0, p.pipe.Needs().Err != nil,
		s.Expected == 0 && max(s.Tail.Position, p.rec.Log.Start) > 0: // the stop writes filler (W20)
		return cleanEnd{}
	}
	return cleanEnd{p.rec.StateEpoch, p.dst, s.Tail, s.Expected, s.Window.Open}
}

// runsClean returns the state and the end of a partition that is mirrored and clean, or else nil. mu is held.
func (p *Partition) runsClean() (_ *running, at cleanEnd) {
	p.look()
	if run, ok := p.state.(*running); ok && p.rec.State == epoch.StateMirroring {
		if at = p.cleanEnd(); at != (cleanEnd{}) {
			return run, at
		}
	}
	return nil, at
}

// stopClean begins the stop of a planned switch without a ledger write, if the partition is clean. mu is held.
func (p *Partition) stopClean(cmd *ledger.Command) bool {
	if v := p.probe.stop; cmd == nil || cmd.Desired != epoch.StateStopped || cmd.Mark() == 0 || p.forLostSource(cmd.Mark()) ||
		v.Seq != cmd.Seq || !v.Asked || v.Why != "" {
		return false
	}
	run, at := p.runsClean()
	if run == nil || at.tail.Position < p.probe.high.offset { // the spool may have what is missing
		return false
	}
	r := *p.rec // a copy, because the ledger's view shares the record
	note(&r, cmd, true)
	r.State, r.Error, r.Retries = epoch.StateStopping, "", 0
	p.setRecord(&r)
	p.pipe.SetError("", false)
	p.enter("")
	p.become(&stopping{Partition: p, since: time.Now(), clean: at, ahead: run.ahead, unwritten: true})
	return true
}

// cleanReading is what a stop needs to know about a clean log.
type cleanReading struct {
	at     cleanEnd
	read   epoch.StopReading
	opened epoch.StopOpened
	lastTS int64
}

var errNotClean = errors.New("the log does not end where its owner has left it")

// answerClean answers the stop's steps up to the last one, unless the log turns out not to be clean.
func (p *stopping) answerClean(ctx context.Context, st *epoch.Stop, rec *ledger.Record) {
	p.mu.Lock()
	at, r := p.clean, p.ahead
	same := at == p.cleanEnd() // the pipeline has flowed until it was halted
	p.clean, p.ahead = cleanEnd{}, nil
	p.mu.Unlock()
	var err error
	switch {
	case !same:
		return
	case r != nil && r.at == at:
		err = p.stillEnds(ctx, at)
	default:
		r, err = p.readClean(ctx, at, &rec.Log)
	}
	if err != nil {
		p.slog.Debug("the failover reads the log again", "err", err)
		return
	}
	st.Read, st.Opened = &r.read, &r.opened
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

// stillEnds fails unless the log is as it was when it was read at a clean end. What was stable then is stable now.
func (p *Partition) stillEnds(ctx context.Context, at cleanEnd) error {
	var end int64
	err := p.eng.dst.Share(ctx, at.leader.Addr, func(c conns.Broker) (err error) {
		_, end, err = conns.EndOfEpoch(ctx, c, p.topic, p.partition, at.leader.Epoch, at.leader.Epoch)
		return err
	})
	switch {
	case err != nil, end == at.end:
		return err
	case end < 0: // the epoch has no batch
		return p.stableAt(ctx, at)
	}
	return errNotClean
}

// readClean reads a log as stopRead and stopLook do. It changes nothing, so any goroutine may call it.
func (p *Partition) readClean(ctx context.Context, at cleanEnd, l *epoch.Log) (_ *cleanReading, err error) {
	if err := p.stableAt(ctx, at); err != nil {
		return nil, err
	}
	dst, m := at.leader, destlog.Written{Known: true, Tail: at.tail, Unsure: -1}
	ph := destlog.Ends{End: at.end, Bound: at.end}
	// The log start matters only if more than the last batch is read. If retention has taken that, the read fails.
	if p.compacted || at.tail.Gen != l.Open().Gen || at.tail.P != at.end {
		if ph.Start, err = p.eng.ends.dst.Look(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Earliest); err != nil {
			return nil, err
		}
	}
	// The source has nothing beyond the position, so no window and no spool has.
	r := &cleanReading{at: at, read: epoch.StopReading{PEpoch: dst.Epoch, PEnd: at.end, WindowDone: true}}
	return r, p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		got, err := p.dest.Reread(ctx, c, l, dst, ph, nil, m)
		if err == nil && p.compacted {
			err = p.dest.GivenUp(ctx, c, l, dst, ph, 0, &got.Recovered)
		}
		if err != nil {
			return err
		}
		if m.Passed(l, ph, &got.Recovered); got.Foreign > 0 || got.Lost || max(got.Position, l.Start) != at.tail.Position {
			return errNotClean
		}
		r.read.Recovered, r.lastTS = got.Recovered, got.LastTS
		r.read.Recovered.Open = got.Open && !at.windowed
		opened, err := p.dest.Look(ctx, c, l, dst, &r.read, ph.Start)
		if err != nil {
			return err
		}
		if r.opened = *opened; opened.PEnd != at.end {
			return errNotClean
		}
		return nil
	})
}

const (
	// quietFor is how long a partition must have had no record to be read ahead. A busy one would move on before the fence.
	quietFor = time.Second
	// readersAhead fills a shared request to each of a few brokers.
	readersAhead = 3000
)

// ReadAhead reads the ends of the quiet partitions' logs for a switch that is about to stop them. What fails, or is not done
// when ctx ends, is read behind the fence.
func (e *Engine) ReadAhead(ctx context.Context) {
	var readers errgroup.Group
	readers.SetLimit(readersAhead)
	for _, p := range e.All() {
		p.mu.Lock()
		run, at := p.runsClean()
		ok := run != nil && (run.ahead == nil || run.ahead.at != at) && time.Since(time.UnixMilli(at.tail.At)) >= quietFor
		rec := p.rec
		p.mu.Unlock()
		if !ok || ctx.Err() != nil {
			continue
		}
		readers.Go(func() error {
			if r, err := p.readClean(ctx, at, &rec.Log); err == nil {
				p.mu.Lock()
				defer p.mu.Unlock()
				run.ahead = r
			}
			return nil
		})
	}
	_ = readers.Wait()
}

// Stopping reports whether the partition is STOPPING, which the ledger may not say.
func (p *Partition) Stopping() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return is[stopping](p.state)
}
