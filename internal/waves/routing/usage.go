package routing

import (
	"cmp"
	"context"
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

// watchPace is how soon the other instances hear of something new that a client does.
const watchPace = 2 * time.Second

// told is what this instance has last noted in the ledger. Its keys have no times.
type told map[waves.Use]bool

func (t *told) lacks(u waves.Use) bool {
	u.Last = time.Time{}
	return t == nil || !(*t)[u]
}

// ownUses returns what this instance's fronts have seen their clients do, such as writing to a topic or joining a group. The callback
// returns a topic's name, or "" to leave out a topic that has no bearing on the order of waves.
func (s *Service) ownUses(now time.Time) (seen wavenote.Seen) {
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
			// The topic only serves a drill, and is no application's.
			return ""
		}
		return name
	})
	return seen
}

// seen returns what all fronts have seen.
func (s *Service) seen() wavenote.Seen {
	now := time.Now()
	all := s.ownUses(now)
	for _, n := range wavenote.All(s.View) {
		all.Add(n.Seen(now))
	}
	all.Uses = slices.DeleteFunc(waves.Merge(all.Uses), func(u waves.Use) bool { return now.Sub(u.Last) > waves.Memory })
	return all
}

// estate describes the source of a mirror.
func (s *Service) estate(f families, mirror string, uses []waves.Use) *waves.Estate {
	e := &waves.Estate{Uses: uses, Topics: map[string]string{}, Moved: map[string]bool{}}
	selections := s.layout.Load().selections
	sorted := map[clients.Client]string{}
	e.MirrorOf = func(c clients.Client) string {
		if sel := selections[c.Front]; sel != nil && sorted[c] == "" {
			sorted[c] = sel.OfClient(c)
		}
		return cmp.Or(sorted[c], c.Front)
	}
	if sel := selections[mirror]; sel != nil {
		e.Named = sel.OfGroup
	}
	for _, name := range append(f.siblings(mirror), mirror) {
		e.Moved[name] = !s.OnFirstCluster(name)
		for _, t := range f.topics[name] {
			e.Topics[t.Name] = name
		}
	}
	return e
}

// tellNews notes what the ledger does not know yet of a mirror's clients. They are behind their fence, so that is all.
func (s *Service) tellNews(ctx context.Context, mirror string) error {
	now := time.Now()
	known := s.told.Load()
	news := s.ownUses(now)
	e := s.estate(families{}, mirror, nil)
	news.Uses = slices.DeleteFunc(news.Uses, func(u waves.Use) bool { return e.MirrorOf(u.Client) != mirror || !known.lacks(u) })
	if len(news.Uses) == 0 && now.Sub(news.Missed) > waves.Renewal {
		return nil
	}
	if err := s.Writer.PutNotes(ctx, wavenote.News(s.ID, mirror, news, now)); err != nil {
		return fmt.Errorf("note what its clients read: %w", err)
	}
	return nil
}

// watcher keeps this instance's note current.
type watcher struct {
	s       *Service
	earlier wavenote.Seen // without its uses, which are in the table
	noted   time.Time
	claims  map[string]time.Time // when it first saw each
}

func (w *watcher) run(ctx context.Context) {
	s := w.s
	// A switch waits for an instance's first note, so the first looks come quickly.
	for pause := switchover.QuickPause; backoff.Sleep(ctx, pause); pause = min(2*pause, watchPace) {
		if !s.View.Fresh() || s.View.Instance(s.ID) == nil {
			continue
		}
		try, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
		if err := w.note(try); err != nil && ctx.Err() == nil {
			s.Logger.Warn("the other instances don't know yet what this one's clients write and read", "err", err)
		}
		if err := s.putBack(try); err != nil && ctx.Err() == nil {
			s.Logger.Warn("a wave that has left the file stays in the ledger for now", "err", err)
		}
		if err := w.endClaims(try); err != nil && ctx.Err() == nil {
			s.Logger.Warn("old claims to the names of new topics stay in the ledger for now", "err", err)
		}
		cancel()
	}
}

func (w *watcher) note(ctx context.Context) error {
	s := w.s
	now := time.Now()
	if !s.watching.Load() || s.o.Uses == nil {
		return w.forget(ctx)
	}
	w.earlier.Add(wavenote.Seen{Since: now})
	taken := w.inherit(now)
	seen := s.ownUses(now)
	known := s.told.Load()
	if len(taken) == 0 && now.Sub(w.noted) < waves.Renewal && !slices.ContainsFunc(seen.Uses, known.lacks) {
		return nil
	}
	seen.Add(w.earlier)
	if err := s.Writer.PutNotes(ctx, wavenote.Note(s.ID, seen, now)); err != nil {
		return err
	}
	all := told{}
	for _, u := range seen.Uses {
		u.Last = time.Time{}
		all[u] = true
	}
	w.noted = now
	s.told.Store(&all)
	if err := s.Writer.PutNotes(ctx, taken...); err != nil {
		return err
	}
	return s.adoptGroups(ctx)
}

// forget removes all that this instance has noted, after its watch has ended.
func (w *watcher) forget(ctx context.Context) error {
	s := w.s
	if w.noted.IsZero() {
		return nil
	}
	var own []*ledger.Note
	for _, n := range wavenote.All(s.View) {
		if n.Instance == s.ID {
			own = append(own, n.Tombstone())
		}
	}
	if err := s.Writer.PutNotes(ctx, own...); err != nil {
		return err
	}
	*w = watcher{s: s}
	s.told.Store(nil)
	s.o.Uses.Clear()
	return nil
}

// inherit takes over what this instance's predecessor has seen, and what instances have seen that are gone. It returns
// tombstones for the notes that its own replaces.
func (w *watcher) inherit(now time.Time) (taken []*ledger.Note) {
	s := w.s
	heir := !slices.ContainsFunc(s.View.Instances(), func(i *ledger.Instance) bool {
		return i.ID < s.ID && now.Before(i.Lease) && wavenote.Watches(s.View, i)
	})
	for _, n := range wavenote.All(s.View) {
		i := s.View.Instance(n.Instance)
		own := n.Instance == s.ID
		switch {
		case own && !n.News && !w.noted.IsZero():
			continue
		case own && !n.News:
		case own, heir && (i == nil || now.Sub(i.Lease) > waves.Renewal):
			if n.News && !s.State(n.ID).Settled() {
				continue // the attempt relies on it
			}
			taken = append(taken, n.Tombstone())
		default:
			continue
		}
		seen := n.Seen(now)
		for _, u := range seen.Uses {
			s.o.Uses.Note(u.Client, waves.Fact{Kind: u.Kind, Name: u.Name}, u.Last)
		}
		seen.Uses = nil
		w.earlier.Add(seen)
	}
	return taken
}

// adoptGroups adds the groups that clients have begun to use after their switch to those that have moved with it.
func (s *Service) adoptGroups(ctx context.Context) error {
	f := s.families()
	for _, mirror := range f.names {
		if s.EffectiveState(mirror).State() != "POINTED" || len(f.siblings(mirror)) == 0 {
			continue
		}
		if _, err := s.NoteAlong(ctx, mirror, true); err != nil {
			return err
		}
	}
	return nil
}
