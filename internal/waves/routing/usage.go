package routing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// publishInterval is how often an instance checks whether its clients use new topics or groups, and writes these to the ledger.
const publishInterval = 2 * time.Second

// publishedUses is the set of observations, such as "client C writes topic T", that this instance last wrote to the ledger. It shows which
// observations are new and must still be written. The field Last of each key is zero.
type publishedUses map[waves.Use]bool

func (t *publishedUses) lacks(u waves.Use) bool {
	u.Last = time.Time{}
	return t == nil || !(*t)[u]
}

// ownUses returns what this instance's fronts have observed of their clients, such as writes to a topic or joins of a group. It omits the
// topics that are not mirrored and the topics of drills, because no switch depends on those.
func (s *Service) ownUses(now time.Time) (seen wavenote.Usage) {
	if s.o.Uses == nil {
		return seen
	}
	seen.Uses, seen.Missed = s.o.Uses.Uses(now, func(f waves.Fact) string {
		name := f.Name
		if f.ByID {
			name = homes{s: s}.Name([16]byte([]byte(f.Name)))
		}
		switch {
		case name == "":
			// The ledger has no topic with this id.
			return ""
		case !f.ByID && !s.View.HasTopic(name):
			// The ledger has no topic of this name, so the topic is not mirrored.
			return ""
		case ledger.IsDrillTopic(name):
			// The topic exists only for a drill, and no application uses it.
			return ""
		}
		return name
	})
	return seen
}

// allUses returns the topics, groups and transactional ids that each client uses, as observed by the fronts of all instances.
func (s *Service) allUses() wavenote.Usage {
	now := time.Now()
	all := s.ownUses(now)
	for _, n := range wavenote.All(s.View) {
		all.Add(n.Usage(now))
	}
	all.Uses = slices.DeleteFunc(waves.Merge(all.Uses), func(u waves.Use) bool { return now.Sub(u.Last) > waves.Memory })
	return all
}

// topology describes all mirrors and waves that have the same source as the given mirror. The result says which topics and clients belong
// to each of them, and which of them have moved.
func (s *Service) topology(f siblingIndex, mirror string, uses []waves.Use) *waves.Topology {
	e := &waves.Topology{Uses: uses, Topics: map[string]string{}, Moved: map[string]bool{}}
	selections := s.layout.Load().selections
	sorted := map[clients.Client]string{}
	e.MirrorOf = func(c clients.Client) string {
		if sel := selections[c.Front]; sel != nil && sorted[c] == "" {
			sorted[c] = sel.OfClient(c)
		}
		return cmp.Or(sorted[c], c.Front)
	}
	if sel := selections[mirror]; sel != nil {
		e.WaveOfGroup = sel.OfGroup
	}
	for _, name := range append(f.siblings(mirror), mirror) {
		e.Moved[name] = !s.OnFirstCluster(name)
		for _, t := range f.topics[name] {
			e.Topics[t.Name] = name
		}
	}
	return e
}

// publishNewUses writes to the ledger any topics, groups and transactional ids that a mirror's clients have newly used on this instance.
// The mirror's switch is making these clients' requests wait, so the list is complete.
func (s *Service) publishNewUses(ctx context.Context, mirror string) error {
	now := time.Now()
	known := s.published.Load()
	unpublished := s.ownUses(now)
	e := s.topology(siblingIndex{}, mirror, nil)
	unpublished.Uses = slices.DeleteFunc(unpublished.Uses, func(u waves.Use) bool {
		return e.MirrorOf(u.Client) != mirror || !known.lacks(u)
	})
	if len(unpublished.Uses) == 0 && now.Sub(unpublished.Missed) > waves.Renewal {
		return nil
	}
	if err := s.Writer.PutNotes(ctx, wavenote.NewUses(s.ID, mirror, unpublished, now)); err != nil {
		return fmt.Errorf("note what its clients read: %w", err)
	}
	return nil
}

// usagePublisher is a background loop that lists in the ledger the topics and groups that this instance's clients use, for the other
// instances to read. The loop also removes two things from the ledger: obsolete waves, and the expired entries with which fronts had
// reserved new topics' names for one cluster.
type usagePublisher struct {
	s    *Service
	note *wavenote.Publisher
	// earlier remembers two times: when the fronts began to observe their clients (Since), and when an observation was last dropped
	// (Missed). Its list of observations stays empty, because those are in the table Options.Uses.
	earlier wavenote.Usage
	claims  map[string]time.Time // when this instance first read each reservation of a topic's name
}

func (w *usagePublisher) run(ctx context.Context) {
	s := w.s
	w.note = wavenote.NewPublisher(s.ID, s.View, s.Writer, w.inherit)
	// The first pauses are short, because a switch waits for every instance's first ledger note.
	for pause := switchover.QuickPause; backoff.Sleep(ctx, pause); pause = min(2*pause, publishInterval) {
		if !s.View.Fresh() || s.View.Instance(s.ID) == nil {
			continue
		}
		try, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
		if err := w.publish(try); err != nil && ctx.Err() == nil {
			s.Logger.Warn("the other instances don't know yet what this one's clients write and read", "err", err)
		}
		if err := s.retireRemovedWaves(try); err != nil && ctx.Err() == nil {
			s.Logger.Warn("a wave that has left the file stays in the ledger for now", "err", err)
		}
		if err := w.expireClaims(try); err != nil && ctx.Err() == nil {
			s.Logger.Warn("old claims to the names of new topics stay in the ledger for now", "err", err)
		}
		cancel()
	}
}

// publish keeps the ledger note about what this instance's clients use up to date.
func (w *usagePublisher) publish(ctx context.Context) error {
	s := w.s
	if s.o.Uses == nil {
		// This instance can't inherit, so it leaves the notes of ended instances to the others.
		return nil
	}
	now := time.Now()
	if !s.tracking.Load() {
		return w.discardUses(ctx, now)
	}
	w.earlier.Add(wavenote.Usage{Since: now})
	var replaced []*ledger.Note
	for _, n := range w.obsoleteIncrements(now) {
		w.inherit(n.Usage(now))
		replaced = append(replaced, n.Tombstone())
	}
	change := ledger.Unchanged
	if len(replaced) > 0 || slices.ContainsFunc(s.ownUses(now).Uses, s.published.Load().lacks) {
		change = ledger.Changed
	}
	var seen wavenote.Usage
	written, err := w.note.Publish(ctx, change, func(now time.Time) *ledger.Note {
		seen = s.ownUses(now)
		seen.Add(w.earlier)
		return wavenote.Note(s.ID, seen, now)
	})
	if !written {
		return err
	}
	all := publishedUses{}
	for _, u := range seen.Uses {
		u.Last = time.Time{}
		all[u] = true
	}
	s.published.Store(&all)
	return errors.Join(err, s.Writer.PutNotes(ctx, replaced...), s.adoptGroups(ctx))
}

// discardUses runs while the fronts don't track what their clients use. It deletes what they have observed, from the ledger and from
// memory.
func (w *usagePublisher) discardUses(ctx context.Context, now time.Time) error {
	s := w.s
	if s.published.Load() != nil {
		// The fronts have just stopped tracking. If they start again, no note may claim that they have been observing all the time. So the
		// notes of ended instances can't wait to expire.
		var outdated []*ledger.Note
		for _, n := range wavenote.All(s.View) {
			i := s.View.Instance(n.Instance)
			if n.Instance == s.ID || i == nil || now.After(i.Lease) {
				outdated = append(outdated, n.Tombstone())
			}
		}
		if err := s.Writer.PutNotes(ctx, outdated...); err != nil {
			return err
		}
		w.earlier = wavenote.Usage{}
		s.published.Store(nil)
		s.o.Uses.Clear()
	}
	// Other notes expire without being inherited, such as those from before a restart.
	if _, err := w.note.Publish(ctx, ledger.Unchanged, func(time.Time) *ledger.Note { return nil }); err != nil {
		return err
	}
	var leftover []*ledger.Note
	for _, n := range w.obsoleteIncrements(now) {
		// An increment stays as long as its full note. This process may have just started, and be about to track and inherit both.
		if !wavenote.HasNote(s.View, n.Instance) {
			leftover = append(leftover, n.Tombstone())
		}
	}
	return s.Writer.PutNotes(ctx, leftover...)
}

// inherit adds the observations of another ledger note to this instance's own.
func (w *usagePublisher) inherit(seen wavenote.Usage) {
	if !w.s.tracking.Load() {
		// The note would later claim that the fronts have been observing all the time.
		return
	}
	for _, u := range seen.Uses {
		w.s.o.Uses.Note(u.Client, waves.Fact{Kind: u.Kind, Name: u.Name}, u.Last)
	}
	seen.Uses = nil
	w.earlier.Add(seen)
}

// obsoleteIncrements returns the notes of [wavenote.NewUses] that this instance's full note replaces. These are its own, and those of
// instances that have ended.
func (w *usagePublisher) obsoleteIncrements(now time.Time) (obsolete []wavenote.UsageNote) {
	s := w.s
	for _, n := range wavenote.Increments(s.View) {
		if !s.State(n.ID).Settled() {
			continue // A switch is under way, and relies on this note.
		}
		i := s.View.Instance(n.Instance)
		ended := i == nil || now.Sub(i.Lease) > waves.Renewal
		if n.Instance == s.ID || ended {
			obsolete = append(obsolete, n)
		}
	}
	return obsolete
}

// adoptGroups handles consumer groups that clients begin to use after they have been switched. For each switched mirror or wave, the ledger
// lists the groups that have moved to the destination. adoptGroups adds the new groups to that list.
func (s *Service) adoptGroups(ctx context.Context) error {
	f := s.siblingIndex()
	for _, mirror := range f.names {
		if s.EffectiveState(mirror).State() != "POINTED" || len(f.siblings(mirror)) == 0 {
			continue
		}
		if _, err := s.UpdateMoveSet(ctx, mirror, true); err != nil {
			return err
		}
	}
	return nil
}
