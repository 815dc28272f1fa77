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

// A log that got no room falls behind the source's with its first hole. Filler can only lie in front of the records, so the
// owner copies such a log again (H35):
//
//  1. It finds out that the source has all that the log holds, once while it runs and once when it has halted.
//  2. It notes the new fill, and stores an empty virtual log. From then on nobody counts on the old records.
//  3. It deletes the records that it has read in step 1, fills, and lets the log begin behind the filler.
//
// The topic is never deleted, because that request could land after a failover. After any surprise the partition goes on
// mirroring, and the note brings it or its next owner back to step 1.

const (
	// roomAgain is the pause after a try that has decided nothing.
	roomAgain = 3 * time.Second
	// roomLimit bounds step 1, because commands wait for it.
	roomLimit = 15 * time.Second
)

// roomStep is what a recovery is to do about the room.
type roomStep struct {
	source  conns.Leader // has confirmed the log
	emptied bool         // step 2 is done
	read    int64        // the end of what step 1 has read
}

// seekRoom notices that a running partition lacks room. mu is held.
func (p *Partition) seekRoom(s pipeline.Snapshot) {
	r, ok := p.state.(*running)
	if !ok || !p.eng.filler.wanted(p.topic) || p.shadowing() {
		return
	}
	open := p.rec.Log.Open()
	if !p.eng.filler.noteOf(p).AwaitsRoom(open, max(s.Tail.P, open.PStart)-max(s.Tail.Position, open.VStart)) {
		return
	}
	p.touchIn(roomAgain)
	if p.undisturbed() {
		r.short = true
		p.wake.Wake()
	}
}

// undisturbed reports whether the clients are on the source, and nobody is about to change that. mu is held.
func (p *Partition) undisturbed() bool {
	c := p.eng.store.Clients(p.rec.Mirror)
	onSource := c.Err == nil && !c.OnThisCluster // Err means that the switch's state can't be read, and Here that the clients use the destination.
	// A switch that is under way (Moving) or a pending command may fail the partition over, which must not find its log emptied.
	return onSource && !c.Moving && p.pendingCommand() == nil
}

// makesRoom reports whether the partition copies nothing because it is in step 3 above. mu is held.
func (p *Partition) makesRoom() bool {
	r, ok := p.state.(*recovering)
	if !ok || r.regen == nil {
		return false // Step 3 runs as a part of a recovery, and none has been asked for.
	}
	// room is set if the recovery is to copy the log again, and emptied once step 2 is done.
	return r.regen.room != nil && r.regen.room.emptied
}

// askForRoom halts the partition only if it is likely to begin anew.
func (p *running) askForRoom(ctx context.Context) error {
	p.mu.Lock()
	p.short = false
	src := p.src
	confirmed := p.fetchesAnswered(p.look())
	p.mu.Unlock()
	turns := p.eng.filler.places[priority.Of(ctx)].turns
	if !confirmed || !enter(ctx, turns) {
		return ctx.Err()
	}
	defer func() { <-turns }()
	if p.planRoom(ctx, src) != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.doubt(regen{why: "room", room: &roomStep{source: src}})
	}
	return nil
}

// planRoom is step 1. It returns the note of the new fill, whose At is the end of what it has read. It returns nil if the
// log stays, and stores the reason if that lasts. No failure here may stop the mirror.
func (p *Partition) planRoom(ctx context.Context, src conns.Leader) *ledger.Fill {
	f := p.eng.filler
	was := f.noteOf(p)
	if was == nil || was.NoRecopyReason != "" {
		return nil
	}
	next, err := p.examine(ctx, src, *was)
	if kept, ok := errors.AsType[fill.KeptError](err); ok {
		p.slog.Warn("the log has no room for its holes, and is not copied again without a command", "why", kept)
		why := ledger.HolesNote.New(ledger.PartitionKey(p.topic, p.partition), ledger.HoleRecopy{TopicID: was.TopicID, NoRecopyReason: string(kept)})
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
	if !p.undisturbed() {
		return nil
	}
	return &next
}

// examine reads the log, and then asks the source.
func (p *Partition) examine(ctx context.Context, src conns.Leader, note ledger.Fill) (ledger.Fill, error) {
	f := p.eng.filler
	p.mu.Lock()
	rec := p.rec
	position := p.pipe.Snapshot().Tail.Position
	p.mu.Unlock()
	switch {
	case !f.Anew:
		return note, fill.KeptError("the copy may have readers, or serve as a standby")
	case f.Room <= 0:
		return note, fill.KeptError("same_offsets.room is 0, which you must raise first")
	}
	ctx, done := p.eng.UnlessLost(ctx)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, roomLimit)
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
		return note, kerr.FencedLeaderEpoch // this leader may have other records
	}
	start, errStart := logread.OffsetOf(ctx, broker, logread.Start, target)
	end, errEnd := logread.OffsetOf(ctx, broker, logread.HighWatermark, target)
	if err := errors.Join(errStart, errEnd); err != nil {
		return note, err
	}
	if start > firstShown(&rec.Log) || end < position {
		return note, fill.KeptError("the copy had records that the source had deleted")
	}
	note.Room = f.Room
	note.Reached = read
	note.Target = max(end+f.Room, read+1)
	return note, nil
}

func firstShown(l *epoch.Log) int64 { return max(l.Start, l.Spans[0].VStart) }

// emptyForRoom turns r into step 2, if the log that ends at end may begin anew.
func (p *recovering) emptyForRoom(ctx context.Context, r *regen, rec *ledger.PartitionState, end int64) error {
	note := p.planRoom(ctx, r.room.source)
	if note == nil || note.Reached != end {
		r.room = nil
		return nil
	}
	anew := ledger.HolesNote.New(rec.Key(), ledger.HoleRecopy{TopicID: note.TopicID})
	if err := p.eng.filler.Writer.PutNotes(ctx, anew, ledger.FillNote.New(rec.Key(), *note)); err != nil {
		return err
	}
	p.slog.Info("the log has got its first holes, so it is copied again with room for them", "room", note.Room)
	p.pipe.Advance(pipeline.Done{Window: pipeline.DropWindow}) // now, because the ledger's write may land without an answer
	r.force = true
	r.hasRestart = true
	r.restart = firstShown(&rec.Log)
	p.filling.first = nil
	return nil
}

// fillForRoom takes a turn of step 3, and reports whether the recovery can go on with r.
func (p *recovering) fillForRoom(ctx context.Context, r *regen, rec *ledger.PartitionState) (done bool, err error) {
	f := p.eng.filler
	start := firstShown(&rec.Log)
	p.filling.round = max(rec.Log.LastGen, 1)
	p.filling.discard = r.room.read
	end, err := fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition, Discard: p.filling.discard}.Clear(ctx)
	if err == nil {
		_, done, err = f.advance(ctx, p.Partition, rec.TopicID, start, end)
	}
	p.filling.round = 0
	r.room = nil
	r.force = true
	if errors.Is(err, fill.ErrForeign) {
		return true, nil
	}
	r.hasRestart = true
	r.restart = start
	return done, err
}
