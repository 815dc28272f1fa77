package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// GroupBounds returns the partition's bounds for group offsets, and the reason if
// they are not synced now.
func (p *Partition) GroupBounds() (groups.Bounds, groups.Reason) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.look()
	if p.rec == nil || p.rec.Work().Open() == nil {
		return groups.Bounds{}, groups.NotReady
	}
	switch p.rec.State {
	case epoch.StateStopped:
		if left := p.rec.Left; left != nil && left.Offset >= 0 {
			b := groups.Local(&p.rec.Log, left.Offset)
			b.Replaced = p.replaced()
			b.Omitted = omitted(s, &p.rec.Log)
			return b, groups.Stopped
		}
		return groups.Bounds{}, groups.Stopped
	case epoch.StateStopping:
		return groups.Bounds{}, groups.Stopped
	}
	if is[complete](p.state) || p.due() {
		return groups.Bounds{}, groups.Stopped
	}
	// The bounds need the log's end. That is known while batches are being copied (Flowing). A partition that has failed or is paused still
	// knows it, if this instance has copied it before.
	paused := is[idle](p.state) && p.rec.State == epoch.StatePaused
	resting := p.everRan && (is[failed](p.state) || paused)
	if !s.Flowing && !resting {
		return groups.Bounds{}, groups.NotReady // The end of the log is not known now.
	}
	if p.rec.Work().Open().Kind != epoch.Mirrored {
		// The log still ends in what clients have written here, so the source's offsets don't apply to it yet.
		return groups.Bounds{}, groups.NotReady
	}
	refill := p.refill()
	// A failback may have cut records that both clusters had, and copies them again up to refill.To. The sync waits for that, or it would
	// lower groups' offsets to an end that is about to rise again. It must not wait if the source lacks the next record. After a deletion
	// there, the partition itself stands still until the groups have been synced.
	at := s.Tail.Position
	sourceHasNext := at >= s.SourceStart && (s.SourceEnd < 0 || at < s.SourceEnd)
	if at < refill.To && sourceHasNext {
		return groups.Bounds{}, groups.NotReady
	}
	if p.shadowing() { // groups follow the shown log until the switch (H15)
		if !s.Shown.Known {
			return groups.Bounds{}, groups.NotReady
		}
		l := &p.rec.Log
		v := max(s.Shown.VEnd, min(l.Start, s.Shown.Position))
		return groups.Bounds{
			Log: l, Start: l.Start, End: v, Position: max(s.Shown.Position, v), Verified: -1, Rebuild: p.anew, Refill: refill,
			NextStart: heldStart(s, p.rec.Work()), TopicID: p.rec.SourceTopicID, Replaced: p.replaced(),
		}, 0
	}
	v := max(s.Tail.VEnd, min(p.rec.Work().Start, s.Tail.Position))
	return groups.Bounds{
		Log:       p.rec.Work(),
		Start:     p.rec.Work().Start,
		End:       v,
		Position:  max(s.Tail.Position, v),
		Verified:  s.Verified,
		Rebuild:   p.anew,
		Refill:    refill,
		NextStart: heldStart(s, p.rec.Work()),
		Omitted:   omitted(s, p.rec.Work()),
		TopicID:   p.rec.SourceTopicID,
		Replaced:  p.replaced(),
	}, 0
}

// lastGroups syncs the groups once more before the partition is STOPPED with l. It
// returns false after a sync, which takes time, so that the caller looks at the log
// again. A failed sync does not hold up the stop. When it returns true, it has moved the
// start of l, which the stop has just made, as far as the gate allows.
func (p *stopping) lastGroups(ctx context.Context, st *epoch.Stop, l *epoch.Log) bool {
	if was := st.Book.Log.Open(); was == nil || was.Kind == epoch.Native || l.Open() == nil {
		return true // nothing was mirrored since clients last wrote here, so their commits stand
	}
	// groupsDone is the failover as it was at the last sync. That sync counts only if the log's end (Opened) has not been read again since.
	// LastGroups is nil if the mirror syncs no groups.
	synced := p.groupsDone != nil && p.groupsDone.Opened == st.Opened
	if p.eng.LastGroups == nil || synced {
		// The log start follows the source's, unless the source has lost most of its records at once.
		to := min(p.pipe.Snapshot().AllowedStart, l.Open().VStart)
		if !p.keepsStart.Load() && p.mayHide(ctx, l, p.pipe.Snapshot().Tail.VEnd, to) == nil {
			*l = *l.AdvanceStart(to)
		}
		return true
	}
	p.groupsDone = new(*st) // a copy, so that a span that is opened again gets another sync
	p.mu.Lock()
	final := p.lastBounds(groups.Final(l), p.since)
	final.Due = p.due()
	p.mu.Unlock()
	var err error
	p.groupsNotes, err = p.eng.LastGroups(ctx, p.Key(), final)
	if err != nil && ctx.Err() == nil {
		p.slog.Warn("group offsets are not synced up to the failover: the offsets of the last sync remain", "err", err)
	}
	return false
}

// lastBounds completes the bounds of a partition that has copied nothing since a time. mu is held.
func (p *Partition) lastBounds(final groups.Bounds, since time.Time) groups.Bounds {
	s := p.look()
	l := final.Log
	if p.keepsStart.Load() {
		s.SourceStart = l.Start
		s.AllowedStart = l.Start
	}
	final.Refill = p.refill()
	final.TopicID = p.rec.SourceTopicID
	final.Replaced = p.replaced()
	final.Following = since.Sub(s.LastFetch) < p.eng.Tuning.FetchWaitMax+measureLife
	final.NextStart = heldStart(s, l)
	final.Omitted = omitted(s, l)
	// The stop will move the start this far. A group that stayed below it would be reset, and might skip records.
	final.Start = max(final.Start, min(s.AllowedStart, final.End))
	return final
}

// replaced reports whether the source has another topic under the name than the one that was mirrored. mu is held.
func (p *Partition) replaced() bool {
	return p.src.Known && !p.src.ID.IsZero() && p.src.ID != p.mirroredID()
}

// refill is what the newest failback mirrors again at the same offsets. mu is held.
func (p *Partition) refill() groups.Refill {
	if c := p.rec.Cut; c != nil && c.Same > c.From {
		return groups.Refill{From: c.From, To: c.Same}
	}
	return groups.Refill{}
}

// Kept returns the source offset below which all committed records would outlive this process, because they are written
// or spooled. ok is false if the partition doesn't know that. The last sync behind a switch's fence also counts the window
// that the stop appends: the source lives, and the switch compares the ends before it lets clients in.
func (p *Partition) Kept(fenced bool) (offset int64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.everRan || is[aligning](p.state) {
		return 0, false
	}
	s := p.look()
	if fenced && is[stopping](p.state) {
		return s.InHand, true
	}
	return s.Kept, true
}
