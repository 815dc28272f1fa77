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
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochrewrite"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// stopping is the partition state STOPPING, in which a partition fails over. The failover ends the mirroring, and opens the copy for
// clients' writes. Waiting for the copy to catch up comes before this state (package failover). [epoch.Stop] decides the steps:
//
//  1. Wait for the write in flight, and read the end of the log again. If a change of the leader epoch has left acknowledged batches
//     hidden, append them again.
//  2. On a compacted topic, if hidden batches follow visible ones, append the visible ones again, so that the log cleaner keeps them
//     (stopping_compacted.go).
//  3. Append the committed records that still wait behind open transactions (stopping_txn_buffer.go).
//  4. Request the log's end offset from the leader, because clients' writes will begin at that offset. End the destination's open
//     transactions.
//  5. Sync the consumer groups' offsets once more.
//  6. In one ledger write, store STOPPED, the last mirrored epoch and offset, the offset at which clients' writes begin, and the sequence
//     numbers of the source's producers.
//
// During a switch, a partition whose copy is known to be complete skips some of this work (stopping_fast_path.go).
type stopping struct {
	*Partition
	since      time.Time
	st         *epoch.Stop // the failover's progress; nil until no write is in flight
	groupsDone *epoch.Stop // a copy of st from the time when the groups were synced
	// skipBuffer says that the failover goes on without the records that waited behind open transactions, because appending them has
	// failed.
	skipBuffer bool
	// unmerged says that the transaction buffer's batches are appended one by one, because appending merged batches has failed.
	unmerged bool
	sealed   bool  // sealJournal has run
	primed   bool  // primeEmptyLog has tried its write
	start    int64 // the broker's log start offset when the log was last read

	// clean is the log's end if that end is already certain, so that the failover can skip most reads. It is used once, and then reset to
	// zero.
	clean          cleanEnd
	stateUnwritten bool // the ledger doesn't say STOPPING yet

	stranded epochrewrite.Rewriter
	// rewrittenTail is set if this failover has appended batches again, because a change of the leader epoch had left them hidden. It is
	// the log's new end, and overrides the end that was remembered from mirroring.
	rewrittenTail *destlog.Tail

	groupsNotes   []*ledger.Note // ledger notes from the last group sync, to be written with STOPPED
	producersNote *ledger.Note   // may be nil
	noteInputs    producersNoteInputs
}

// producersNoteInputs holds the values, such as the log's end offset, from which a failover has built its ledger entry about the source's
// producers. The failover compares them at each step, and builds the entry again only if they have changed.
type producersNoteInputs struct {
	opened  *epoch.StopOpened
	lineage string
	gen     int16
	end     int64
}

func (p *stopping) next() job { return p.step }

// step performs one step of STOPPING. After a crash, the instance that takes the partition over starts again from the state in the ledger.
// No step depends on a response from the source.
func (p *stopping) step(ctx context.Context) error {
	if !p.awaitInFlight(ctx, p.since) {
		return nil // A write is still in flight, and could be appended after the log end that the failover reads.
	}
	if err := p.sealJournal(ctx); err != nil {
		return err
	}

	p.mu.Lock()
	p.reload()
	rec, dst := p.rec, p.dst
	if p.st == nil {
		// away marks a special case (W22). The clients have switched from this cluster to the other one, which was lost before anything was
		// mirrored back. They now return with higher leader epochs and sequence numbers than this log has seen.
		away := epochstate.BookOf(rec, "").BeforeCut() && p.isLostSourceSwitch(p.eng.Store.Partition(p.topic, p.partition).Mark())
		p.st = &epoch.Stop{BumpStep: p.failoverEpochRaise(away), Away: away, Quiet: true, Compacted: p.compacted, Window: true, Bare: true}
		if rec.Shadow != nil && !rec.Shadow.Local {
			// Drop the records that wait behind open transactions. They were fetched for the rebuild of a compacted log, and the failover
			// abandons that rebuild.
			p.pipe.Advance(pipeline.Done{TxnBuffer: pipeline.DropTxnBuffer})
		}
		p.shared.Retract()
	}
	st := p.st
	p.mu.Unlock()

	// Delete the empty records of an interrupted fill, because clients would otherwise read them.
	if _, _, err := p.onlyFiller(ctx, rec); err != nil {
		return err
	}

	self, _ := p.eng.Clusters()
	st.Book = epochstate.BookOf(rec, self)
	st.Leader = dst.Epoch
	if p.clean != (cleanEnd{}) {
		p.readOnFastPath(ctx, st, rec)
	}
	step := st.Next()
	if p.stateUnwritten && step.Do != epoch.StopWrite {
		// To save time, this failover began without storing STOPPING in the ledger. Now it needs further steps, which may change the log.
		// So STOPPING must be stored first (W26).
		err := p.put(ctx, func(*ledger.PartitionState) {})
		p.stateUnwritten = err != nil
		return err
	}
	if step.Do != epoch.StopWrite {
		if err := destlog.CheckReachable(rec, dst); err != nil {
			return err
		}
	}
	if p.primeEmptyLog(ctx, st, rec) {
		// primeEmptyLog has tried to write an empty record, so the log's end may have moved. The next step reads the log again.
		return nil
	}

	switch step.Do {
	case epoch.StopRead:
		st.Opened = nil
		if step.Landing {
			st.Waited++
			p.waitFor(ctx, []string{"writes that have reached the destination's leader"}, awaitPause)
		}
		return p.readLog(ctx, st, rec, dst)
	case epoch.StopWindow:
		return p.appendTxnBuffer(ctx, st, rec, dst)
	case epoch.StopRebuild:
		return p.beginLocalCopy(ctx, st, step, rec, dst)
	case epoch.StopCopy:
		return p.runLocalCopy(ctx, st, dst)
	case epoch.StopLook:
		return p.confirmLogEnd(ctx, st, dst)
	case epoch.StopWaitTxns:
		st.Read = nil
		st.Opened = nil
		st.Unstable = false
		return p.endLocalTxns(ctx)
	case epoch.StopWrite:
		if err := p.prepareProducersNote(ctx, step, st); err != nil {
			return err
		}
		if !p.syncGroupsOnce(ctx, st, step.Book.Log) {
			return nil // The group sync has taken time, so the next step checks the log again.
		}
		return p.writeStopped(ctx, step, st)
	}
	return fault.New(fault.Ledger, "STOPPING can't go on: step %d, %s", step.Do, step.Why)
}

// failoverEpochRaise returns by how much the failover raises the leader epoch that clients see. The new epoch must lie Tuning.BumpStep
// above the highest epoch that clients may have seen. That includes any amount that a front has added to the source's epochs (W11).
//
// The parameter away is true if the clients have used the other cluster since this log was last written. The failover to that cluster has
// raised the epoch by BumpStep too, which this log may not show. The caller holds mu.
func (p *Partition) failoverEpochRaise(away bool) int32 {
	step := p.eng.Tuning.BumpStep
	c := p.eng.store.ClientLocation(p.rec.Mirror)
	seen := max(p.src.Epoch, p.rec.Log.Chain.Newest()) + c.EpochRaise
	shown := p.rec.Log.Shown(p.dst.Epoch)
	switch open := p.rec.Log.Open(); {
	case p.epochHeadroom() > 0 && open != nil && open.Kind == epoch.Mirrored:
		// For a mirror that can be switched, the epoch is kept BumpStep ahead during mirroring. So this result is usually 0.
		return max(seen+step-shown, 0)
	case !c.Known:
		return step
	case away:
		seen = max(seen, shown+step)
	}
	return step + max(seen-shown, 0)
}

// endLocalTxns ends the transactions that are open in the destination's log. A transaction that stayed open across a failover or a
// truncation would block read_committed consumers (H9).
func (p *Partition) endLocalTxns(ctx context.Context) error {
	p.waitFor(ctx, []string{"open transactions in the destination's log"}, awaitPause)
	if err := p.eng.EndTxns(ctx, p.topic, p.partition); err != nil {
		return fmt.Errorf("end open transactions: %w", err)
	}
	return nil
}

// readLog reads the end of the destination's log again, under the current leader epoch.
func (p *stopping) readLog(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState, dst conns.Leader) error {
	l := &rec.Log
	p.mu.Lock()
	m := p.ownWrites()
	uncopiedEnd := p.uncopiedEnd
	p.mu.Unlock()
	if m.Unsure >= m.Tail.P {
		// If a write's Produce response was lost, but the batch is in the log, the failover keeps the batch visible. Consumers may have
		// read it already, and the source may be unable to send it again (T1). An instance that took the partition over would keep it too.
		m.Unsure = -1
	}
	if p.rewrittenTail != nil && l.HasGeneration(p.rewrittenTail.Gen) {
		// This failover has appended batches again that a change of the leader epoch had left hidden (H31). The log now ends after these
		// batches, and not where mirroring ended.
		m = destlog.WriteHistory{Known: true, Tail: *p.rewrittenTail, Unsure: -1}
	}

	cp := p.usableCheckpoint(rec)
	var lost *epoch.Repair
	ph, err := p.dest.ReadEnds(ctx, dst, l, m, cp)
	if err != nil {
		return err
	}
	err = p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) (err error) {
		r := &epoch.StopReading{PEpoch: dst.Epoch, PEnd: ph.End}
		if l.Open().Kind == epoch.Native {
			r.Broker, err = p.dest.NativeEpochs(ctx, c, l.Open(), dst, ph)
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
			r.Recovered, _, err = p.findLastVisible(ctx, c, l, dst, ph, cp, m)
			if err != nil {
				return err
			}
			if p.compacted {
				err = p.dest.FindAbandonedWrites(ctx, c, l, dst, ph, 0, &r.Recovered)
				if err != nil {
					return err
				}
				if uncopiedEnd > r.Recovered.Position {
					// This instance knows of an earlier hidden batch whose records have no visible copy after it yet. Count that batch too,
					// so that the failover repairs the compacted log.
					r.Recovered.Dead.SameAhead++
				}
			}
		}
		m.AddSkippedOffsets(l, ph, rec, cp, &r.Recovered)
		st.Read = r
		p.start = ph.Start
		return nil
	})
	switch {
	case err != nil:
		return err
	case lost != nil:
		// The log has failed over before, and the ledger has the offset at which clients' writes began. The destination has lost records
		// below that offset, so correct it (H4). The next step reads the log again.
		return p.reopenNativeSpan(ctx, rec, dst, *lost)
	}

	read := st.Read
	st.Read = nil
	rewritten, err := p.rewriteStranded(ctx, &p.stranded, rec, epochrewrite.LogState{
		Log:        l,
		Leader:     dst,
		Ends:       ph,
		Recovered:  read.Recovered,
		Checkpoint: cp,
		Written:    m,
	})
	if rewritten != nil {
		p.rewrittenTail = &rewritten.Tail
		return p.put(ctx, func(r *ledger.PartitionState) {
			epochstate.SetBook(r, epochstate.Truncated(epochstate.BookOf(rec, ""), l, rewritten.Log))
		})
	}
	if err == nil {
		st.Read = read
	}
	return err
}

// confirmLogEnd checks whether the log still ends where readLog found its end.
func (p *stopping) confirmLogEnd(ctx context.Context, st *epoch.Stop, dst conns.Leader) error {
	read := st.Read
	stable, err := p.eng.ends.dst.StableOffset(ctx, dst.Addr, p.topic, p.partition, dst.Epoch)
	if err != nil {
		return err
	}
	var found *epoch.StopOpened
	err = p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) (err error) {
		found, err = p.dest.ReadFailoverEnd(ctx, c, cmp.Or(read.Log, st.Book.Log), dst, read, p.start)
		return err
	})
	if errors.Is(err, kerr.OffsetOutOfRange) { // retention has deleted the last batch meanwhile
		st.Read = nil
	}
	if err != nil {
		return err
	}
	st.Opened = found
	st.Unstable = stable < read.PEnd
	return nil
}

// failoverEnd returns the first source offset that the copy lacks after the failover.
func failoverEnd(step epoch.StopStep, st *epoch.Stop) int64 {
	if step.Pair.LMO < 0 || st.Away {
		// step.Pair has no last mirrored offset, or has one from an earlier failover because nothing was mirrored since (Away). Use the
		// offset at which clients' writes will begin instead.
		return step.Book.Log.Open().VStart
	}
	return step.Pair.LMO
}

// prepareProducersNote builds the ledger note with which the source's producers can continue on the destination. That may need a slow
// request to the source, so it is done before the failover's final sync of group offsets. That sync ends for all partitions at once. If
// nothing slow follows it, the partitions' ledger writes can share a few transactions.
func (p *stopping) prepareProducersNote(ctx context.Context, step epoch.StopStep, st *epoch.Stop) error {
	if st.Opened == nil || p.eng.NoteProducers == nil {
		p.producersNote = nil
		p.noteInputs = producersNoteInputs{}
		return nil
	}
	inputs := producersNoteInputs{st.Opened, step.Book.Self.Lineage, step.Book.Log.LastGen, failoverEnd(step, st)}
	if inputs == p.noteInputs {
		return nil
	}
	p.loadJournalHeaders()
	note, err := p.eng.NoteProducers(ctx, partkey.Of(p.topic, p.partition), &p.producers, step.Book, inputs.end)
	if err != nil {
		return fmt.Errorf("note the source's producers: %w", err)
	}
	p.producersNote = note
	p.noteInputs = inputs
	return nil
}

// putWithNotes writes r to the ledger. The same transaction writes the failover's further ledger entries: the state of the source's
// producers, and the results of the final sync of group offsets.
func (p *stopping) putWithNotes(ctx context.Context, r *ledger.PartitionState) error {
	return p.eng.store.PutWithNotes(ctx, r, append([]*ledger.Note{p.producersNote}, p.groupsNotes...)...)
}

// writeStopped makes the partition STOPPED with one ledger write. The write also contains:
//   - the last mirrored epoch and offset
//   - the leader epoch history
//   - the offset at which clients' writes begin
//   - the number that the proxy adds to the broker's leader epoch in responses to clients
func (p *stopping) writeStopped(ctx context.Context, step epoch.StopStep, st *epoch.Stop) error {
	p.mu.Lock()
	left := &ledger.Left{Offset: -1, Epoch: -1, Timestamp: -1, SourceEnd: p.syncState().SourceEnd, At: time.Now().UTC()}
	ts := p.lastTS
	p.mu.Unlock()
	if s := p.eng.Store.Partition(p.topic, p.partition); left.SourceEnd < 0 && s != nil && s.Checkpoint != nil {
		left.SourceEnd = s.Checkpoint.SourceEnd
	}
	if st.Opened != nil {
		left.Offset = failoverEnd(step, st)
		left.Epoch = step.Pair.LME
		if !st.Away {
			left.Open = step.Pair.LeftOut()
			left.Part = step.Pair.Part()
		}
		if st.Read.Recovered.Basis == epoch.BasisLog || st.Read.Log != nil {
			left.Timestamp = ts
		}
	}
	p.addSourceToReport(left)

	err := p.putWith(ctx, p.putWithNotes, func(r *ledger.PartitionState) {
		epochstate.SetBook(r, step.Book)
		r.Error = ""
		r.Retries = 0
		if st.Opened == nil {
			return
		}
		r.Checked = st.Opened.PEpoch
		// Store the failover's report, which says where the copy ended and how far the source was ahead. If nothing was written since the
		// previous failover, keep that failover's report instead. It was made after mirroring, and so has more information about the
		// source.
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
	p.shared.Forget(0)
	p.enter("")
	return nil
}
