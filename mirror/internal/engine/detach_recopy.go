package engine

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Holes are not copied, so each hole takes an offset on the source but none on the destination. A fill can add spare offsets for that,
// called room. Without room, the broker's offsets fall behind the source's at the first hole. A fill is possible only before the first
// record, so the instance that mirrors such a log copies it again (H35):
//
//  1. The instance reads the destination's log, and checks that the source still has all of these records. It does so once while mirroring
//     runs, and again after halting it.
//  2. The instance stores the new fill in the ledger, and marks the log as empty. From then on, nobody relies on the old records.
//  3. The instance deletes the records that it has checked, fills the log, and resumes mirroring.
//
// The topic itself is never deleted, because a delayed DeleteTopics request could take effect after a failover. If anything unexpected
// happens, the partition goes on mirroring. The fill's note in the ledger then makes this instance, or the next one that mirrors the
// partition, start again at step 1.

const (
	// recopyRetryInterval is the pause before the next check, if a check could not decide whether to copy the log again.
	recopyRetryInterval = 3 * time.Second
	// recopyCheckTimeout limits the time for checking that the source still has all of the copy's records. Commands for the partition wait
	// until that check ends.
	recopyCheckTimeout = 15 * time.Second
)

// recopyRequest is a request to empty a partition's copy, fill it further, and mirror it again. It also holds the progress of that work.
// With same_offsets, this is needed when the source's log gets its first holes, and the earlier fill has left no spare offsets for them.
// Holes are not copied, so the destination broker's offsets would fall behind the source's.
type recopyRequest struct {
	// source is the source's leader at the time when it was checked that the source still has all of the copy's records.
	source     conns.Leader
	emptied    bool  // emptied says that the ledger already describes the log as empty.
	checkedEnd int64 // checkedEnd is the broker's offset up to which the source is known to have the copy's records.
}

// checkRoom checks whether the destination broker's offsets have fallen behind the source's, which happens because holes are not copied. If
// so, it wakes the partition, which may then fill its log further and copy it again. The caller holds mu.
func (p *Partition) checkRoom(s pipeline.Snapshot) {
	r, ok := p.state.(*running)
	if !ok || !p.eng.fills.appliesTo(p.topic) || p.rebuilding() {
		return
	}
	open := p.rec.Log.Open()
	if !p.eng.fills.noteOf(p).AwaitsRoom(open, max(s.Tail.P, open.PStart)-max(s.Tail.Position, open.VStart)) {
		return
	}
	p.markChangedAfter(recopyRetryInterval)
	if p.staysOnSource() {
		r.lacksRoom = true
		p.task.Wake()
	}
}

// staysOnSource reports whether the clients use the source, and neither a switch nor a command is under way. The caller holds mu.
func (p *Partition) staysOnSource() bool {
	c := p.eng.store.ClientLocation(p.rec.Mirror)
	// Err is set if the switch's state can't be read. OnThisCluster means that the clients use the destination.
	onSource := c.Err == nil && !c.OnThisCluster
	// A switch that is under way (Moving) or a pending command may fail the partition over. The log must then not be emptied to be copied
	// again.
	return onSource && !c.Moving && p.pendingCommand() == nil
}

// fillingForRecopy reports whether mirroring is halted because the log was emptied to be copied again, and is now being filled. The caller
// holds mu.
func (p *Partition) fillingForRecopy() bool {
	r, ok := p.state.(*recovering)
	if !ok || r.request == nil {
		return false // The emptied log is filled as part of a recovery, and no recovery has been requested.
	}
	// recopy is set if the recovery is to copy the log again. emptied is set once the ledger describes the log as empty.
	return r.request.recopy != nil && r.request.recopy.emptied
}

// requestRecopy halts the partition, and requests that its log is emptied and copied again. First, before it interrupts mirroring, it
// checks that this is safe. If the check fails, mirroring goes on.
func (p *running) requestRecopy(ctx context.Context) error {
	p.mu.Lock()
	p.lacksRoom = false
	src := p.src
	confirmed := p.fetchesSucceed(p.syncState())
	p.mu.Unlock()
	steps := p.eng.fills.limits[priority.Of(ctx)].steps
	if !confirmed || !tryAcquire(ctx, steps) {
		return ctx.Err()
	}
	defer func() { <-steps }()
	if p.planRecopy(ctx, src) != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.requestRecovery(recoveryRequest{why: "room", recopy: &recopyRequest{source: src}})
	}
	return nil
}

// planRecopy checks whether the destination's log can safely be emptied, filled further and copied again. If so, it returns the ledger note
// that describes the planned fill. The note's field Reached is the broker's offset up to which the old records may be deleted.
//
// Otherwise planRecopy returns nil, and stores any permanent reason in the ledger. Errors are only logged, because they must not interrupt
// mirroring.
func (p *Partition) planRecopy(ctx context.Context, src conns.Leader) *ledger.Fill {
	f := p.eng.fills
	was := f.noteOf(p)
	if was == nil || was.NoRecopyReason != "" {
		return nil
	}
	next, err := p.checkRecopyable(ctx, src, *was)
	if notReplaceable, ok := errors.AsType[fill.NotReplaceableError](err); ok {
		p.slog.Warn("the log has no room for its holes, and is not copied again without a command", "why", notReplaceable)
		why := ledger.HolesNote.New(ledger.PartitionKey(p.topic, p.partition), ledger.HoleRecopy{
			TopicID:        was.TopicID,
			NoRecopyReason: string(notReplaceable),
		})
		err = f.Writer.PutNotes(ctx, why)
		if err == nil {
			return nil
		}
	}
	if err != nil {
		p.slog.Debug("it is not known yet whether the log can be copied again with room for its holes", "err", err)
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.staysOnSource() {
		return nil
	}
	return &next
}

// checkRecopyable returns an error unless the source still has all records of the destination's log, so that the log can be emptied and
// copied again. note describes the log's previous fill. The result describes the fill that will follow the emptying.
func (p *Partition) checkRecopyable(ctx context.Context, src conns.Leader, note ledger.Fill) (ledger.Fill, error) {
	f := p.eng.fills
	p.mu.Lock()
	rec := p.rec
	position := p.pipe.Snapshot().Tail.Position
	p.mu.Unlock()
	switch {
	case !f.MayRecopy:
		return note, fill.NotReplaceableError("the copy may have readers, or serve as a standby")
	case f.Room <= 0:
		return note, fill.NotReplaceableError("same_offsets.room is 0, which you must raise first")
	}
	ctx, done := p.eng.SourceContext(ctx)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, recopyCheckTimeout)
	defer cancel()
	log := fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition}
	read, err := log.Replaceable(ctx, fill.Copy{Log: &rec.Log, From: note.Target, To: position + f.Room, Begun: note.Recopying})
	if err != nil {
		return note, err
	}
	broker, target, err := ask.Leader(ctx, f.Source, p.topic, p.partition)
	if err != nil {
		return note, err
	}
	if target.Epoch != src.Epoch || ledger.ID(target.TopicID) != src.ID {
		return note, kerr.FencedLeaderEpoch // another leader may have different records
	}
	start, errStart := logread.OffsetOf(ctx, broker, logread.Start, target)
	end, errEnd := logread.OffsetOf(ctx, broker, logread.HighWatermark, target)
	if err := errors.Join(errStart, errEnd); err != nil {
		return note, err
	}
	if start > firstVisibleOffset(&rec.Log) || end < position {
		return note, fill.NotReplaceableError("the copy had records that the source had deleted")
	}
	note.Room = f.Room
	note.Reached = read
	note.Target = max(end+f.Room, read+1)
	return note, nil
}

func firstVisibleOffset(l *epoch.Log) int64 { return max(l.Start, l.Spans[0].VStart) }

// emptyForRecopy checks once more that the log can safely be emptied and copied again. If so, it stores the planned fill in the ledger, and
// changes the request r so that the caller empties the log. end is the broker's end offset.
func (p *recovering) emptyForRecopy(ctx context.Context, r *recoveryRequest, rec *ledger.PartitionState, end int64) error {
	note := p.planRecopy(ctx, r.recopy.source)
	if note == nil || note.Reached != end {
		r.recopy = nil
		return nil
	}
	anew := ledger.HolesNote.New(rec.Key(), ledger.HoleRecopy{TopicID: note.TopicID})
	if err := p.eng.fills.Writer.PutNotes(ctx, anew, ledger.FillNote.New(rec.Key(), *note)); err != nil {
		return err
	}
	p.slog.Info("the log has got its first holes, so it is copied again with room for them", "room", note.Room)
	// The records that wait behind open transactions don't fit an emptied log. Drop them before the ledger write that empties the log,
	// because that write may be stored even if it returns an error.
	p.pipe.Advance(pipeline.Done{TxnBuffer: pipeline.DropTxnBuffer})
	r.force = true
	r.hasRestart = true
	r.restart = firstVisibleOffset(&rec.Log)
	p.filling.first = nil
	return nil
}

// fillForRecopy deletes the old records of a log that is to be copied again, and then fills the log for a short time. It reports whether
// the fill is over, so that the caller can go on to resume mirroring.
func (p *recovering) fillForRecopy(ctx context.Context, r *recoveryRequest, rec *ledger.PartitionState) (done bool, err error) {
	f := p.eng.fills
	start := firstVisibleOffset(&rec.Log)
	p.filling.round = max(rec.Log.LastGen, 1)
	p.filling.discard = r.recopy.checkedEnd
	end, err := fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition, DiscardBelow: p.filling.discard}.Clear(ctx)
	if err == nil {
		_, done, err = f.advance(ctx, p.Partition, rec.TopicID, start, end)
	}
	p.filling.round = 0
	r.recopy = nil
	r.force = true
	if errors.Is(err, fill.ErrForeign) {
		return true, nil
	}
	r.hasRestart = true
	r.restart = start
	return done, err
}
