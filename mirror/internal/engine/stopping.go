package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/stranded"
)

// stopping is the state STOPPING: the way from `lockstep failover` to STOPPED. Before it,
// the command has waited for the mirror to catch up (package failover). [epoch.Stop]
// decides the steps:
//
//  1. Wait for the write in flight, and read the end of the log again. Keep what has landed under a new leader epoch.
//  2. On a compacted topic, if dead batches follow live ones, append the live ones again so that the cleaner keeps them
//     (stopping_compacted.go).
//  3. Append what has committed in the window (stopping_window.go).
//  4. Ask the leader how the log ends, because the native span begins there, and end local transactions.
//  5. Sync the consumer groups once more.
//  6. Write pair, native span, the source's producers and STOPPED to the ledger at once.
//
// In a switch, a clean partition takes short cuts (stopping_fast_path.go).
type stopping struct {
	*Partition
	since      time.Time
	st         *epoch.Stop // nil until nothing is in flight
	groupsDone *epoch.Stop // st as it was when the groups were synced
	noWindow   bool        // the window can't be appended, and the stop goes on without it
	unmerged   bool        // the window's batches are appended one by one, because merged ones have failed
	sealed     bool        // see seal
	primed     bool        // see prime
	start      int64       // of the physical log, when it was last read

	clean     cleanEnd // where a clean partition was halted, until its log has been read
	unwritten bool     // the ledger doesn't say STOPPING yet

	stranded stranded.Rewriter
	kept     *destlog.Tail // of the batches that it has written again, which outdates the pipeline's memory of the log

	groupsNotes   []*ledger.Note // those that the last sync of the groups has left to the stop
	producersNote *ledger.Note   // may be nil
	noteFor       noteBasis
}

// noteBasis is what a note about the source's producers was made from.
type noteBasis struct {
	opened  *epoch.StopOpened
	lineage string
	gen     int16
	end     int64
}

func (p *stopping) next() job { return p.step }

// step takes one step of STOPPING. After a crash the next owner starts over from the ledger. No step
// depends on an answer from the source.
func (p *stopping) step(ctx context.Context) error {
	if !p.quiet(ctx, p.since) {
		return nil // A write is still in flight, and could land behind the end that the stop reads.
	}
	if err := p.seal(ctx); err != nil {
		return err
	}

	p.mu.Lock()
	p.reload()
	rec, dst := p.rec, p.dst
	if p.st == nil {
		// The clients come from a lost source, from which nothing has been mirrored since they last wrote here (W22).
		away := epochstate.Of(rec, "").BeforeCut() && p.forLostSource(p.eng.Store.Partition(p.topic, p.partition).Mark())
		p.st = &epoch.Stop{BumpStep: p.bumpStep(away), Away: away, Quiet: true, Compacted: p.compacted, Window: true, Bare: true}
		if rec.Shadow != nil && !rec.Shadow.Local {
			p.pipe.Advance(pipeline.Done{Window: pipeline.DropWindow}) // it belongs to the shadow, which the stop gives up
		}
		p.live.Retract()
	}
	st := p.st
	p.mu.Unlock()

	// The filler of an interrupted fill is deleted, or clients would read it.
	if _, _, err := p.onlyFiller(ctx, rec); err != nil {
		return err
	}

	self, _ := p.eng.Clusters()
	st.Book = epochstate.Of(rec, self)
	st.Leader = dst.Epoch
	if p.clean != (cleanEnd{}) {
		p.answerClean(ctx, st, rec)
	}
	step := st.Next()
	if p.unwritten && step.Do != epoch.StopWrite {
		// The short cut has failed. The following steps may change the log, so the ledger must say STOPPING first (W26).
		err := p.put(ctx, func(*ledger.PartitionState) {})
		p.unwritten = err != nil
		return err
	}
	if step.Do != epoch.StopWrite {
		if err := destlog.Reachable(rec, dst); err != nil {
			return err
		}
	}
	if p.prime(ctx, st, rec) {
		return nil // Filler may have been written, so the log is read again.
	}

	switch step.Do {
	case epoch.StopRead:
		st.Opened = nil
		if step.Landing {
			st.Waited++
			p.waitFor(ctx, []string{"writes that have reached the destination's leader"}, awaitPause)
		}
		return p.stopRead(ctx, st, rec, dst)
	case epoch.StopWindow:
		return p.stopWindow(ctx, st, rec, dst)
	case epoch.StopRebuild:
		return p.stopRebuild(ctx, st, step, rec, dst)
	case epoch.StopCopy:
		return p.stopCopy(ctx, st, dst)
	case epoch.StopLook:
		return p.stopLook(ctx, st, dst)
	case epoch.StopWaitTxns:
		st.Read = nil
		st.Opened = nil
		st.Unstable = false
		return p.endLocalTxns(ctx)
	case epoch.StopWrite:
		if err := p.prepareNote(ctx, step, st); err != nil {
			return err
		}
		if !p.lastGroups(ctx, st, step.Book.Log) {
			return nil // The sync of the groups has taken time, so the next step looks at the log again.
		}
		return p.writeStopped(ctx, step, st)
	}
	return fault.New(fault.Ledger, "STOPPING can't go on: step %d, %s", step.Do, step.Why)
}

// bumpStep returns by how much the stop raises the epoch shown. A front may have shown clients the source's epochs
// raised, and the step counts from the highest of those (W11). If the clients have been away since this log was last
// written, the source's own stop has raised them by a step that nobody here may have seen. mu is held.
func (p *Partition) bumpStep(away bool) int32 {
	step := p.eng.Tuning.BumpStep
	c := p.eng.store.Clients(p.rec.Mirror)
	seen := max(p.src.Epoch, p.rec.Log.Chain.Newest()) + c.EpochRaise
	shown := p.rec.Log.Shown(p.dst.Epoch)
	switch open := p.rec.Log.Open(); {
	case p.lead() > 0 && open != nil && open.Kind == epoch.Mirrored: // mirroring has mostly taken the step already
		return max(seen+step-shown, 0)
	case !c.Known:
		return step
	case away:
		seen = max(seen, shown+step)
	}
	return step + max(seen-shown, 0)
}

// endLocalTxns ends the transactions that are open in the destination's log. One that stayed open across a span's start
// would hold back read_committed readers (H9).
func (p *Partition) endLocalTxns(ctx context.Context) error {
	p.waitFor(ctx, []string{"open transactions in the destination's log"}, awaitPause)
	if err := p.eng.EndTxns(ctx, p.topic, p.partition); err != nil {
		return fmt.Errorf("end open transactions: %w", err)
	}
	return nil
}

// stopRead reads the log again under the leader epoch known now.
func (p *stopping) stopRead(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState, dst conns.Leader) error {
	l := &rec.Log
	p.mu.Lock()
	m := p.written()
	awaits := p.awaits
	p.mu.Unlock()
	if m.Unsure >= m.Tail.P {
		// Readers have seen a write that landed without an answer, and the source may
		// not be there to send it again (T1). A new owner would count it too.
		m.Unsure = -1
	}
	if p.kept != nil && l.HasGeneration(p.kept.Gen) {
		// This stop has written batches again (H31), so the pipeline's memory of the log is out of date.
		m = destlog.Written{Known: true, Tail: *p.kept, Unsure: -1}
	}

	cp := p.usable(rec)
	var lost *epoch.Repair
	ph, err := p.dest.ReadEnds(ctx, dst, l, m, cp)
	if err != nil {
		return err
	}
	err = p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) (err error) {
		r := &epoch.StopReading{PEpoch: dst.Epoch, PEnd: ph.End}
		if l.Open().Kind == epoch.Native {
			r.Broker, err = p.dest.NativeChain(ctx, c, l.Open(), dst, ph)
			if err != nil {
				return err
			}
			lost = l.NativeLost(r.Broker, ph.End)
			if lost != nil {
				return nil
			}
			v := l.NativeEnd(ph.End)
			r.Recovered = epoch.Recovered{VEnd: v, Position: v}
		} else {
			r.Recovered, _, err = p.reread(ctx, c, l, dst, ph, cp, m)
			if err != nil {
				return err
			}
			if p.compacted {
				err = p.dest.GivenUp(ctx, c, l, dst, ph, 0, &r.Recovered)
				if err != nil {
					return err
				}
				if awaits > r.Recovered.Position {
					r.Recovered.Dead.SameAhead++ // This owner has seen such a dead batch earlier in the log.
				}
			}
		}
		m.Passed(l, ph, rec, cp, &r.Recovered)
		st.Read = r
		p.start = ph.Start
		return nil
	})
	switch {
	case err != nil:
		return err
	case lost != nil:
		return p.repair(ctx, rec, dst, *lost) // records below the native span are lost (H4); the next step reads the log again
	}

	read := st.Read
	st.Read = nil
	kept, err := p.keep(ctx, &p.stranded, rec, stranded.Reading{
		Log:        l,
		Leader:     dst,
		Ends:       ph,
		Recovered:  read.Recovered,
		Checkpoint: cp,
		Written:    m,
	})
	if kept != nil {
		p.kept = &kept.Tail
		return p.put(ctx, func(r *ledger.PartitionState) {
			epochstate.Set(r, epochstate.Lowered(epochstate.Of(rec, ""), l, kept.Log))
		})
	}
	if err == nil {
		st.Read = read
	}
	return err
}

// stopLook finds out whether the log still ends as it was read.
func (p *stopping) stopLook(ctx context.Context, st *epoch.Stop, dst conns.Leader) error {
	read := st.Read
	stable, err := p.eng.ends.dst.Stable(ctx, dst.Addr, p.topic, p.partition, dst.Epoch)
	if err != nil {
		return err
	}
	var found *epoch.StopOpened
	err = p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) (err error) {
		found, err = p.dest.Look(ctx, c, cmp.Or(read.Log, st.Book.Log), dst, read, p.start)
		return err
	})
	if errors.Is(err, kerr.OffsetOutOfRange) { // retention has taken the last batch meanwhile
		st.Read = nil
	}
	if err != nil {
		return err
	}
	st.Opened = found
	st.Unstable = stable < read.PEnd
	return nil
}

// stopEnd returns the first source offset that a stop leaves out.
func stopEnd(step epoch.StopStep, st *epoch.Stop) int64 {
	if step.Pair.LMO < 0 || st.Away { // the pair is an earlier stop's then
		return step.Book.Log.Open().VStart
	}
	return step.Pair.LMO
}

// prepareNote makes the note about the source's producers. It may have to ask the source, so it comes before the groups'
// sync. That sync releases all partitions at once, and their last writes then share few transactions.
func (p *stopping) prepareNote(ctx context.Context, step epoch.StopStep, st *epoch.Stop) error {
	if st.Opened == nil || p.eng.NoteProducers == nil {
		p.producersNote = nil
		p.noteFor = noteBasis{}
		return nil
	}
	basis := noteBasis{st.Opened, step.Book.Self.Lineage, step.Book.Log.LastGen, stopEnd(step, st)}
	if basis == p.noteFor {
		return nil
	}
	p.learnHeaders()
	note, err := p.eng.NoteProducers(ctx, partkey.Of(p.topic, p.partition), &p.producers, step.Book, basis.end)
	if err != nil {
		return fmt.Errorf("note the source's producers: %w", err)
	}
	p.producersNote = note
	p.noteFor = basis
	return nil
}

// store writes a record together with its notes.
func (p *stopping) store(ctx context.Context, r *ledger.PartitionState) error {
	return p.eng.store.PutNoted(ctx, r, append([]*ledger.Note{p.producersNote}, p.groupsNotes...)...)
}

// writeStopped makes the partition STOPPED: pair, bump, chain, native span and state
// in one write.
func (p *stopping) writeStopped(ctx context.Context, step epoch.StopStep, st *epoch.Stop) error {
	p.mu.Lock()
	left := &ledger.Left{Offset: -1, Epoch: -1, Timestamp: -1, SourceEnd: p.look().SourceEnd, At: time.Now().UTC()}
	ts := p.lastTS
	p.mu.Unlock()
	if s := p.eng.Store.Partition(p.topic, p.partition); left.SourceEnd < 0 && s != nil && s.Checkpoint != nil {
		left.SourceEnd = s.Checkpoint.SourceEnd
	}
	if st.Opened != nil {
		left.Offset = stopEnd(step, st)
		left.Epoch = step.Pair.LME
		if !st.Away {
			left.Open = step.Pair.LeftOut()
			left.Part = step.Pair.Part()
		}
		if st.Read.Recovered.Basis == epoch.BasisLog || st.Read.Log != nil {
			left.Timestamp = ts
		}
	}
	p.tellLeft(left)

	err := p.putBy(ctx, p.store, func(r *ledger.PartitionState) {
		epochstate.Set(r, step.Book)
		r.Error = ""
		r.Retries = 0
		if st.Opened == nil {
			return
		}
		r.Checked = st.Opened.PEpoch
		// If nothing was written since the last stop, that one knew more of the source.
		if !st.Away || r.Left == nil || r.Left.Offset != left.Offset {
			r.Left = left
		}
	})
	if err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.slog.Info("state", "from", epoch.StateStopping, "to", epoch.StateStopped,
		"pair", step.Pair, "transactions_left_out", len(left.Open), "transaction_in_part", left.Part,
		"end", left.Offset, "sourceEnd", left.SourceEnd, "epoch", step.Book.Log.Shown(p.dst.Epoch))
	p.pipe.SetError("", false)
	p.producers.Reset()
	p.live.Forget(0)
	p.enter("")
	return nil
}
