package engine

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// aligning is the partition state LOG_ALIGNMENT, which comes before a partition is mirrored for the first time or after a failback. In this
// state, Lockstep refuses clients' writes, and truncates the destination's log to the records that the source has too. [epoch.Alignment]
// decides the steps.
type aligning struct {
	afterTruncation
	since time.Time
	al    *epoch.Alignment
	// prefetched holds the source's start and end offsets, if the previous step has requested them for the truncation. Otherwise it is nil.
	prefetched  *prefetchedOffsets
	brokerStart int64 // the broker's log start offset when al.Local was read
}

func (p *aligning) next() job { return p.step }

// step performs one step of LOG_ALIGNMENT. Every decision is stored in the ledger. So if another instance takes the partition over, it
// needs only the ledger and the two clusters' logs to continue.
func (p *aligning) step(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	rec := p.rec
	src := p.src
	dst := p.dst
	if p.al != nil && p.al.Local != nil && p.al.Local.PEpoch != dst.Epoch {
		p.al = nil // the destination's leader has changed since the log was read
	}
	if p.al == nil {
		p.al = &epoch.Alignment{Compacted: p.compacted, Away: -1, AwaySource: -1, KeepTombs: p.tombstoneRetention.Milliseconds()}
	}
	al, prefetched := p.al, p.prefetched
	p.prefetched = nil // prefetched offsets are valid for one step only
	p.mu.Unlock()

	if err := destlog.CheckReachable(rec, dst); err != nil {
		return err
	}
	self, source := p.eng.Clusters()
	if self == "" || source == "" || !src.Known {
		return errNotKnown
	}
	al.Book = epochstate.BookOf(rec, self)
	al.Cluster = source
	al.TopicID = epochstate.IDText(src.ID)
	al.Discard = rec.DiscardLocal
	al.Book.Self.TopicID = epochstate.IDText(dst.ID)
	al.Discard = al.Discard || p.mayDiscardLog(rec, al.Record, src.ID)
	al.Transactions = true

	step := al.Next()
	switch step.Do {
	case epoch.AlignGate:
		var awaited []string
		if !p.unreachedByClients() {
			awaited = p.laggingInstances()
		}
		al.GateClosed = p.waitFor(ctx, awaited, awaitPause)
		return nil
	case epoch.AlignReadLocal:
		return p.readLocalLog(ctx, al, rec, dst)
	case epoch.AlignRepair:
		al.Local = nil
		return p.reopenNativeSpan(ctx, rec, dst, step.Repair)
	case epoch.AlignReadPair:
		if !p.awaitConfigs(ctx, rec.Log.Open()) {
			return nil
		}
		p.readSourceState(ctx, al, src)
		p.measureDowntime(al, rec)
		return ctx.Err()
	case epoch.AlignRound:
		return p.roundToBatch(ctx, al, rec, dst, step.T)
	case epoch.AlignWait:
		al.Record = nil
		p.waitFor(ctx, []string{step.Why}, 10*awaitPause)
		return nil
	case epoch.AlignCut:
		if step.Pair.None() && !al.Discard && topicRecreated(rec, source, src.ID) {
			// No failover has stored a point up to which the two logs agree, so the truncation would drop the whole log. But the source
			// topic was created again, and the old records now exist only on the destination.
			return fault.NewPermanent(fault.Recreated, "the source topic was deleted and created again: %s",
				topics.DeletedTopicAdvice(p.topic))
		}
		return p.truncateLog(ctx, al, step, src, dst, prefetched)
	case epoch.AlignEndTxns:
		al.Local = nil
		return p.endLocalTxns(ctx)
	case epoch.AlignAbort:
		return p.abortLeftOutTxns(ctx, al, step.Pair.LeftOut())
	case epoch.AlignTxns:
		return p.findAgreedOffset(ctx, al, step, dst)
	case epoch.AlignInstances:
		al.Taken = p.waitFor(ctx, p.laggingInstances(), awaitPause)
		return nil
	case epoch.AlignMirror:
		return p.enterMirroring(ctx)
	case epoch.AlignFail:
		return p.alignmentError(al, step)
	}
	return fault.New(fault.Ledger, "LOG_ALIGNMENT can't go on: step %d, %s", step.Do, step.Why)
}

// prefetchedOffsets holds the start and end offsets of a source partition. LOG_ALIGNMENT requests them one step early, so that the step
// that truncates the destination's log saves a round trip.
type prefetchedOffsets struct {
	from  conns.Leader
	start int64
	// end is the source's end offset, or 0 if it is unknown. It is requested only while the source's leader epoch is 0. All records then
	// have epoch 0, which can be stored in the ledger in advance if there are any records.
	end int64
	err error
}

var errNotPrefetched = errors.New("the source's leader was not asked")

// startFrom returns the prefetched log start offset. It returns an error unless src is the leader that reported the offset.
func (s *prefetchedOffsets) startFrom(src conns.Leader) (int64, error) {
	if s == nil || s.from != src {
		return 0, errNotPrefetched
	}
	return s.start, s.err
}

// readSourceState reads the partition's state from the source's ledger. In parallel, it requests the source's log start offset, because the
// next step usually truncates the log and needs that offset.
//
// If the source's ledger has an entry for the partition, the offset is discarded. An entry means that Lockstep manages the source's log
// too, and may have replaced that log between the two reads (H7).
func (p *aligning) readSourceState(ctx context.Context, al *epoch.Alignment, src conns.Leader) {
	prefetched := &prefetchedOffsets{from: src, err: errNotPrefetched}
	var requests sync.WaitGroup
	if src.Broker >= 0 {
		requests.Go(func() {
			prefetched.start, prefetched.err = p.sourceOffset(ctx, src, conns.Earliest)
		})
	}
	if src.Broker >= 0 && src.Epoch == 0 && al.Book.Log.Open() == nil {
		requests.Go(func() {
			if end, err := p.sourceOffset(ctx, src, conns.Latest); err == nil {
				prefetched.end = end
			}
		})
	}
	r := p.eng.SourceLedger(ctx, p.topic, p.partition)
	requests.Wait()
	al.Record = &r
	if r.Reading != epoch.Absent {
		return
	}
	p.mu.Lock()
	p.prefetched = prefetched
	p.mu.Unlock()
}

// measureDowntime measures how long mirroring was interrupted, because the destination may have missed tombstones meanwhile (M26). It sets
// two durations:
//   - al.Away is the time since the copy was last caught up, according to the ledger.
//   - al.AwaySource is the time since the source ceased to mirror from this cluster.
func (p *aligning) measureDowntime(al *epoch.Alignment, rec *ledger.PartitionState) {
	if cp := p.usableCheckpoint(rec); cp != nil && !cp.CaughtUp.IsZero() {
		al.Away = max(time.Since(cp.CaughtUp).Milliseconds(), 0)
	}
	if at := al.Record.StoppedAt; at > 0 {
		al.AwaySource = max(time.Since(time.UnixMilli(at)).Milliseconds(), 0)
	}
}

func (p *aligning) alignmentError(al *epoch.Alignment, step epoch.AlignStep) error {
	switch {
	case step.Retry:
		return fault.New(fault.SourceLedger, "%s", step.Why)
	case al.Record != nil && al.Record.Reading == epoch.Garbled:
		return fault.NewPermanent(fault.SourceLedger, "%s", step.Why)
	case al.Record != nil && al.Record.Reading == epoch.Present && al.Record.State.Active():
		return fault.NewPermanent(fault.Loop, "%s", step.Why)
	}
	return fault.NewPermanent(fault.Foreign, "%s", step.Why)
}

// readLocalLog reads the destination's log. Clients can no longer write to the log at this point.
func (p *aligning) readLocalLog(ctx context.Context, al *epoch.Alignment, rec *ledger.PartitionState, dst conns.Leader) error {
	if end, ok, err := p.onlyFiller(ctx, rec); ok || err != nil {
		if ok {
			al.Local = &epoch.LocalLog{PEnd: end, PEpoch: dst.Epoch}
		}
		return err
	}
	if rec.Log.Open() == nil {
		switch end, err := p.eng.ends.dst.ListOffset(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Latest); {
		case err != nil:
			return err
		case end == 0: // nothing has ever been written
			al.Local = &epoch.LocalLog{PEpoch: dst.Epoch}
			return nil
		}
	}

	var local *epoch.LocalLog
	var adopt *epoch.Log
	l := &rec.Log
	ph, err := p.dest.ReadEnds(ctx, dst, l, destlog.WriteHistory{Unsure: -1}, nil)
	if err != nil {
		return err
	}
	adopts := l.Open() == nil && ph.End > 0 // The topic existed before it was mirrored, so clients have written all of its records.
	stable := int64(-1)
	if !adopts {
		stable, err = p.eng.ends.dst.StableOffset(ctx, dst.Addr, p.topic, p.partition, dst.Epoch)
		if err != nil {
			return err
		}
	}
	err = p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		if adopts {
			chain, err := p.dest.BrokerEpochs(ctx, c, dst, 0, ph)
			if err != nil {
				return err
			}
			adopt = epoch.Adopt(chain, ph.Start)
			return nil
		}
		var err error
		local, err = p.dest.LocalLog(ctx, c, l, dst, ph, stable)
		return err
	})
	if err != nil {
		return err
	}

	if adopt != nil {
		p.slog.Info("the topic held records before it was mirrored: taken over as they are")
		return p.put(ctx, func(r *ledger.PartitionState) {
			r.Log = *adopt
			r.TopicID = dst.ID
		})
	}
	al.Local = local
	al.OnlyMarkers = false
	p.brokerStart = ph.Start
	return nil
}

// roundToBatch rounds the truncation offset t down to the base offset of the visible batch that contains t.
func (p *aligning) roundToBatch(ctx context.Context, al *epoch.Alignment, rec *ledger.PartitionState, dst conns.Leader, t int64) error {
	return p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		r, err := p.dest.RoundDown(ctx, c, &rec.Log, dst, al.Local.PEnd, al.Local.VEnd, t)
		if err == nil {
			al.OnlyMarkers, err = p.dest.OnlyMarkers(ctx, c, dst, rec.Log.Open(), r, al.Local.PEnd)
		}
		if err == nil {
			al.Rounded = &r
		}
		return err
	})
}

// truncateLog truncates the destination's log with one ledger write. The state stays LOG_ALIGNMENT until all instances have read that
// write. A log that has never had a record goes to MIRRORING at once.
func (p *aligning) truncateLog(
	ctx context.Context,
	al *epoch.Alignment,
	step epoch.AlignStep,
	src, dst conns.Leader,
	prefetched *prefetchedOffsets,
) error {
	if src.Broker < 0 {
		return errors.New("the source partition has no leader")
	}
	start, err := prefetched.startFrom(src)
	if err != nil {
		start, err = p.sourceOffset(ctx, src, conns.Earliest)
	}
	if err != nil {
		return err
	}
	if al.Book.Log.Open() == nil {
		start = p.firstOffset(start)
	}
	if done, err := p.fillNewLog(ctx, al, start, dst.ID); !done {
		return err
	}

	end, err := p.eng.ends.dst.ListOffset(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Latest)
	if err != nil {
		return err
	}
	if end != al.Local.PEnd {
		// The log's end has moved since the log was read, so the truncation was computed from outdated data. The alignment starts over.
		p.mu.Lock()
		p.al = &epoch.Alignment{
			GateClosed: true,
			Compacted:  al.Compacted,
			Away:       al.Away,
			AwaySource: al.AwaySource,
			KeepTombs:  al.KeepTombs,
		}
		p.mu.Unlock()
		return nil
	}

	gen, err := al.Book.Log.NextGeneration(nil)
	if err != nil {
		return fault.NewPermanent(fault.Ledger, "%w", err)
	}
	// anew says that the whole log is dropped, and begins again at the source's log start.
	anew := step.Empty
	b, err := al.Cut(step, start, gen, epochstate.NewLineage())
	if first := al.Book.Log.Open() == nil; err == nil && first {
		b.Log, err = al.Book.Log.Restart(start, end, dst.Epoch, gen)
		b.Self = al.Book.Self
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}

	// Normally, the destination's log start follows the source's. But in a failback, the source was once mirrored from this cluster, and
	// that mirror may have skipped old records. begun is the first offset that it copied. If the source's log starts at begun, the source
	// has deleted nothing, so the destination keeps its older records visible. It also keeps them if begun is unknown (-1).
	begun := p.sourceCopyStart()
	followsStart := begun >= 0 && start != begun
	if !anew && followsStart {
		// If the source has emptied many topics at once, or the check for that fails, the log start stays unchanged for now. The check is
		// repeated in the state MIRRORING.
		if ok, _ := p.mayMoveStart(ctx, b.Log, min(al.Local.VEnd, b.Log.Open().VStart), start); ok {
			b.Log = b.Log.AdvanceStart(min(start, b.Log.Open().VStart))
		}
	}

	b.Log = p.withRaisedEpoch(b.Log, src.Epoch, dst.Epoch)
	// If the log has only ever had a fill's empty records, the truncation hides nothing from any reader. The partition then need not wait
	// for the other instances.
	b.State = epoch.StateLogAlignment
	// untouched says that the log is new: it contains at most a fill's empty records. A new log can go to MIRRORING at once, unless the
	// step asks to copy a compacted log again (Shadow).
	untouched := al.Book.Log.Open() == nil && !step.Shadow
	if untouched {
		b.State = epoch.StateMirroring
	}
	o := b.Log.Open()
	if err := p.pinStartIfEmptied(ctx, al.Book.Log, p.brokerStart, o.VStart); err != nil {
		return err
	}

	t := destlog.Tail{
		VEnd:     min(al.Local.VEnd, o.VStart),
		ChainEnd: o.VStart,
		P:        o.PStart,
		Position: max(o.VStart, b.Log.Start),
		Epoch:    b.Log.Chain.Newest(),
		Gen:      -1,
	}
	if anew {
		t.VEnd = o.VStart
	}
	// While a source partition has its first leader, all of its records have leader epoch 0. Storing that epoch now spares the first batch
	// a separate ledger write. prefetched.end is set only if the source's leader epoch is 0.
	firstLeaderHasRecords := prefetched != nil && prefetched.from == src && prefetched.end > 0
	if untouched && start == 0 && firstLeaderHasRecords {
		b.Log = b.Log.WithEpoch(src.Epoch, start)
	}
	// OpenAt says that a source transaction may be open at the offset where mirroring resumes. A log that was emptied contains no part of a
	// transaction.
	t.OpenAt = !anew && txnMaySpanTruncation(step)
	if step.Shadow {
		s := epoch.ShadowStart{From: start, Target: o.VStart, PEnd: end, PEpoch: dst.Epoch}
		b, t, err = p.beginRebuildAt(ctx, nil, b, s, dst, destlog.Ends{End: end})
		if err != nil {
			return err
		}
	}

	why := "alignment"
	if anew {
		why = "alignment_anew"
	}
	truncation := ledger.Truncation{From: al.Local.VEnd, End: al.Local.VEnd}
	if !step.Live && al.OnlyMarkers && !anew {
		truncation.From = step.T
		truncation.End = step.T
	}
	// The ledger doesn't know of records that retention or a client has deleted at the brokers. If none is left, nothing is hidden.
	hidesRecords := step.Live && p.brokerStart < end
	if hidesRecords {
		truncation.From = o.VStart
		if anew {
			truncation.From = al.Local.VStart
		}
	}
	if step.Same > step.T {
		truncation.Same = step.Same
	}

	p.met.countGeneration(why)
	logAttrs := []any{
		"with", al.Cluster, "pair", step.Pair, "pair_of", step.Holder, "v", o.VStart, "p", o.PStart, "gen", o.Gen,
		"end", al.Local.VEnd, "live", step.Live, "anew", anew, "beside", step.Shadow,
	}
	if step.Why != "" {
		logAttrs = append(logAttrs, "why", step.Why)
	}
	p.slog.Info("aligned", logAttrs...)

	err = p.put(ctx, func(r *ledger.PartitionState) {
		epochstate.SetBook(r, b)
		r.TopicID = dst.ID
		// Plain says that nobody has checked whether hidden records follow visible ones, which is harmful under compaction. If the
		// alignment has decided to copy the log again (Shadow), the flag stays as it is. Otherwise it is cleared, because the alignment has
		// made the check for a compacted topic.
		r.Plain = r.Plain && step.Shadow
		r.SourceCluster = al.Cluster
		r.SourceTopicID = src.ID
		r.SourceLineage = b.Source.Lineage
		r.SourcePast = b.Source.Before
		r.Path = al.Record.PathOf(al.Cluster)
		r.Error = ""
		r.Checked = 0
		r.Cut = &truncation
		r.CutAt = r.StateEpoch
		// An earlier copy no longer matters, because the alignment has checked how long the log was away from the source.
		r.CopyFrom = time.Time{}
		if p.compacted && (anew || step.Shadow) {
			r.CopyFrom = time.Now().UTC()
		}
	})
	if err != nil {
		return err
	}
	if hidesRecords && truncation.End > truncation.Same {
		// The truncation has hidden diverged records, so warn the operator. Only records from the offset truncation.Same on count. Both
		// clusters have the records below it, which will be mirrored again.
		p.slog.Warn("records here that the source does not have are hidden: lockstep diverged lists and exports them",
			"from", truncation.From, "end", truncation.End)
	}

	p.mu.Lock()
	p.sharedBelow = min(al.Local.VEnd, step.Pair.LMO)
	p.pipe.Advance(pipeline.Done{TruncatedAt: &t.Position, Settled: true, Recopy: true, TxnBuffer: pipeline.DropAllTxnBuffers})
	p.shared.Forget(0)
	p.pending = &resumePoint{dst: dst, t: t}
	p.alignedAt = time.Now()
	p.mu.Unlock()

	// The topic's configs must be synced soon in three cases:
	//   - A compacted topic was filled. Its cleanup policy was changed to delete the filler records, and must be restored.
	//   - The log was replaced, and may now belong to another source topic.
	//   - Clients see a topic id that differs from the source's.
	if c := p.eng.Configs; c != nil {
		wasFilled := untouched && p.compacted && end > 0
		logReplaced := !untouched && anew
		if wasFilled || logReplaced || c.ShowsOtherID(p.topic, src.ID) {
			c.SyncSoon()
		}
	}
	if untouched {
		p.resumeOrRecover()
	}
	return nil
}

// txnMaySpanTruncation reports whether a transaction may be open at the offset at which step truncates the log.
func txnMaySpanTruncation(step epoch.AlignStep) bool {
	if step.Same > step.T && len(step.Pair.LeftOut()) > 0 {
		// Both clusters' logs agree up to the offset Same. But the failover didn't copy a transaction that was still open, so the log is
		// truncated lower, at T, to remove that transaction (R7). T may lie in the middle of another transaction.
		return true
	}
	// Part says that an earlier failover may have ended mirroring in the middle of a transaction. That matters only if this cluster is the
	// one that was failed over (HeldByUs).
	return step.Pair.Part() && step.Holder == epoch.HeldByUs
}
