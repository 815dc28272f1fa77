package mirror

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/groupreport"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// groupSync is a mirror's sync of consumer groups.
type groupSync struct{ *groups.Sync }

func (g *groupSync) run(ctx context.Context) error { return g.Run(ctx) }

func (g *groupSync) close() { g.Close() }

func (g *groupSync) last(ctx context.Context, k partKey, b groupBounds) error {
	return g.Last(ctx, k.Key, b.final)
}

// groupBounds and partKey keep internal types out of [EngineOptions].
type (
	groupBounds struct{ final groups.Bounds }
	partKey     struct{ partkey.Key }
)

type groupsMetrics = groups.Metrics

func newGroupsMetrics(r prometheus.Registerer) *groupsMetrics { return groups.NewMetrics(r) }

// writtenAnew is a partition's newest [groups.Rebuild].
type writtenAnew struct {
	done bool
	gen  int16
	at   int64
}

func (w writtenAnew) rebuild() groups.Rebuild {
	return groups.Rebuild{Done: w.done, Gen: w.gen, At: w.at}
}

// groupSyncOf sets up the sync of a source's groups, unless it is off.
func (m *Manager) groupSyncOf(s *source) error {
	if s.o.Groups == nil {
		return nil
	}
	o := groups.Options{
		Mirror: s.o.Name, Interval: s.o.Groups.Interval, Source: s.o.Source.Client, Destination: m.opts.Destination.Client,
		Match:  func(name string) bool { return name != Group && s.o.Groups.Filter.Match(name) },
		Logger: s.log, Metrics: m.groups, SourceID: s.cluster, Places: engineLogs{s},
		Include: topicrules.Includes(s.o.Groups.Filter.rules()), Reach: s.groupReach, Notes: m.opts.View, PutNotes: m.opts.Writer.PutNotes,
	}
	o.Fenced, o.SourceNotes = s.behindFence, s.sourceNotes
	o.Warn = func(texts []string) {
		list := make([]Warning, len(texts))
		for i, text := range texts {
			list[i].Text = text
		}
		s.warn("groups", list...)
	}
	o.PassStart = func(k partkey.Key, start int64) {
		if p := s.engine.Partition(k.Topic, k.Partition); p != nil {
			p.passStart(start)
		}
	}
	o.Moves = func() uint64 { return s.engine.workers.Moves() }
	o.Look = func() map[partkey.Key]groups.Look {
		mine, all := m.owned.Mine(), s.engine.all()
		out := make(map[partkey.Key]groups.Look, len(all))
		for _, p := range all {
			if mine[ledger.PartitionOf(p.topic, p.partition)] {
				b, why := p.groupBounds()
				out[partkey.Key{Topic: p.topic, Partition: p.partition}] = groups.Look{Bounds: b, Why: why}
			}
		}
		return out
	}
	// A commit may come late. It is dropped if this instance no longer owns the partition, or no longer mirrors it.
	o.Mine = func(k partkey.Key, stopped bool) bool {
		p := s.engine.Partition(k.Topic, k.Partition)
		if p == nil || !m.owned.Has(ledger.PartitionOf(k.Topic, k.Partition)) {
			return false
		}
		_, why := p.groupBounds()
		if stopped {
			return why == groups.Stopped && !m.detached(k.Topic, k.Partition)
		}
		return why == 0
	}
	g, err := groups.New(o)
	if err != nil {
		return err
	}
	s.groups = &groupSync{g}
	return nil
}

// sourceNotes returns the notes in the source's ledger, or nil if the source is no Lockstep.
func (s *source) sourceNotes(ctx context.Context) (groupreport.Notes, error) {
	since := time.Now()
	v, _, err := s.sourceView(ctx, time.Time{}) // an alignment has mostly just looked
	if err != nil {
		v, _, err = s.sourceView(ctx, since)
	}
	if err != nil || v == nil {
		return nil, err
	}
	return v, s.readSince(ctx, v, since)
}

// replaced reports whether the source has another topic under the name than the one that was mirrored. mu is held.
func (p *Partition) replaced() bool {
	return p.src.Known && !p.src.ID.IsZero() && p.src.ID != p.mirroredID()
}

// behindFence reports whether a switch keeps clients from a source that lives.
func (s *source) behindFence() bool {
	st := s.m.opts.View.Switch(s.o.Name)
	return st.Step == epoch.SwitchFenced && !st.Lost
}

// lastGroups syncs the groups once more before the partition is STOPPED with l. It
// returns false after a sync, which takes time, so that the caller looks at the log
// again. A failed sync does not hold up the stop. When it returns true, it has moved the
// start of l, which the stop has just made, as far as the gate allows.
func (p *stopping) lastGroups(ctx context.Context, st *epoch.Stop, l *epoch.Log) bool {
	if was := st.Book.Log.Open(); was == nil || was.Kind == epoch.Native || l.Open() == nil {
		return true // nothing was mirrored since clients last wrote here, so their commits stand
	}
	if p.eng.LastGroups == nil || p.groupsDone != nil && p.groupsDone.Opened == st.Opened {
		if to := min(p.pipe.Snapshot().AllowedStart, l.Open().VStart); !p.keepsStart.Load() && p.mayHide(ctx, l, p.pipe.Snapshot().Tail.VEnd, to) == nil {
			*l = *l.AdvanceStart(to)
		}
		return true
	}
	p.groupsDone = new(*st) // a copy, so that a span that is opened again gets another sync
	final := groups.Final(l)
	p.mu.Lock()
	s := p.look()
	if p.keepsStart.Load() {
		s.SourceStart, s.AllowedStart = l.Start, l.Start
	}
	final.Refill, final.TopicID, final.Replaced = p.refill(), p.rec.SourceTopicID, p.replaced()
	final.Following = p.since.Sub(s.LastFetch) < p.eng.Tuning.FetchWaitMax+measureLife
	final.NextStart, final.Omitted = heldStart(s, l), omitted(s, l)
	// The stop will move the start this far. A group that stayed below it would be reset, and might skip records.
	final.Start = max(final.Start, min(s.AllowedStart, final.End))
	p.mu.Unlock()
	if err := p.eng.LastGroups(ctx, partKey{partkey.Of(p.topic, p.partition)}, groupBounds{final}); err != nil && ctx.Err() == nil {
		p.slog.Warn("group offsets are not synced up to the failover: the offsets of the last sync remain", "err", err)
	}
	return false
}

// groupBounds returns the partition's bounds for group offsets, and the reason if
// they are not synced now.
func (p *Partition) groupBounds() (groups.Bounds, groups.Reason) {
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
			b.Replaced, b.Omitted = p.replaced(), omitted(s, &p.rec.Log)
			return b, groups.Stopped
		}
		return groups.Bounds{}, groups.Stopped
	case epoch.StateStopping:
		return groups.Bounds{}, groups.Stopped
	}
	resting := p.everRan && (is[failed](p.state) || is[idle](p.state) && p.rec.State == epoch.StatePaused)
	if !s.Flowing && !resting || p.rec.Work().Open().Kind != epoch.Mirrored {
		return groups.Bounds{}, groups.NotReady
	}
	refill := p.refill()
	// No group may be clamped to an end that is about to come back. It isn't if the source has deleted the next record, and
	// the partition then stands still until the groups' sync has let the new start pass.
	if at := s.Tail.Position; at < refill.To && at >= s.SourceStart && (s.SourceEnd < 0 || at < s.SourceEnd) {
		return groups.Bounds{}, groups.NotReady
	}
	if p.shadowing() { // groups follow the shown log until the switch (H15)
		if !s.Shown.Known {
			return groups.Bounds{}, groups.NotReady
		}
		l := &p.rec.Log
		v := max(s.Shown.VEnd, min(l.Start, s.Shown.Position))
		return groups.Bounds{
			Log: l, Start: l.Start, End: v, Position: max(s.Shown.Position, v), Verified: -1, Rebuild: p.anew.rebuild(), Refill: refill,
			NextStart: heldStart(s, p.rec.Work()), TopicID: p.rec.SourceTopicID, Replaced: p.replaced(),
		}, 0
	}
	v := max(s.Tail.VEnd, min(p.rec.Work().Start, s.Tail.Position))
	return groups.Bounds{
		Log: p.rec.Work(), Start: p.rec.Work().Start, End: v, Position: max(s.Tail.Position, v), Verified: s.Verified, Rebuild: p.anew.rebuild(), Refill: refill,
		NextStart: heldStart(s, p.rec.Work()), Omitted: omitted(s, p.rec.Work()), TopicID: p.rec.SourceTopicID, Replaced: p.replaced(),
	}, 0
}

// refill is what the newest failback mirrors again at the same offsets. mu is held.
func (p *Partition) refill() groups.Refill {
	if c := p.rec.Cut; c != nil && c.Same > c.From {
		return groups.Refill{From: c.From, To: c.Same}
	}
	return groups.Refill{}
}

// groupReach returns how far each partition of the mirror is. Group offsets wait for that, so that no group runs ahead
// of its own output (R9).
func (s *source) groupReach() map[partkey.Key]groups.Reach {
	out, mine := map[partkey.Key]groups.Reach{}, s.m.owned.Mine()
	selected, fenced := map[string]bool{}, s.behindFence()
	s.m.opts.View.Each(func(e *ledger.Partition) {
		if e.Record == nil || e.Record.Mirror != s.o.Name {
			return
		}
		if _, ok := selected[e.Topic]; !ok {
			selected[e.Topic] = s.o.Filter.Match(e.Topic)
		}
		if !selected[e.Topic] {
			return
		}
		r := storedReach(e)
		r.InHand, r.Mine = r.Stored, mine[e.Home]
		if p := s.engine.Partition(e.Topic, e.Partition); p != nil && r.Mine && r.Motion != groups.Ended {
			p.mu.Lock()
			if p.everRan && !is[aligning](p.state) {
				r.InHand = p.kept(fenced)
			}
			p.mu.Unlock()
		}
		out[partkey.Key{Topic: e.Topic, Partition: e.Partition}] = r
	})
	return out
}

// kept is the source offset below which all committed records would outlive this process, because they are written or
// spooled. The last sync of a switch also counts the window that the stop appends: the source lives, and the switch
// compares the ends before it lets clients in. mu is held.
func (p *Partition) kept(fenced bool) int64 {
	s := p.look()
	if fenced && is[stopping](p.state) {
		return s.InHand
	}
	return s.Kept
}

// storedReach is what the ledger says about a partition's progress.
func storedReach(e *ledger.Partition) groups.Reach {
	rec := e.Record
	r := groups.Reach{Stored: -1, StateEpoch: rec.StateEpoch}
	if cp := e.Checkpoint; cp != nil && cp.Lineage == rec.Lineage && cp.StateEpoch >= rec.CutAt {
		r.Stored = cp.Position
	}
	if c := e.Command; c != nil && c.Desired == epoch.StateStopped {
		r.Stop = c.At.UnixNano()
	}
	switch {
	case rec.State == epoch.StateStopped:
		if r.Motion = groups.Ended; rec.Left != nil {
			r.Stored = rec.Left.Offset
		}
	case rec.State == epoch.StateStopping:
		r.Motion = groups.Ending
	case rec.State == epoch.StatePaused, rec.State == epoch.StatePausing, rec.Shadow != nil:
		r.Motion = groups.Resting
	case rec.State != epoch.StateMirroring:
		r.Motion = groups.Stalled
	}
	return r
}
