package topics

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// review is one search for topics that the source has deleted. For each, the ledger gets a note (deletenote.Fate), which says when the
// deletion was noticed and how far the removal of the copy has come.
type review struct {
	found  map[string]kadm.TopicDetail // the source's selected topics
	listed time.Time
	means  func(topic string) bool // the topics that this search is responsible for
	fenced bool                    // a switch holds the clients back, so their own deletions follow without the delay
}

// deletion is a topic that the source may have deleted.
type deletion struct {
	life
	facts Facts
	cause deletenote.Cause
}

// review notes the source's deletions in the ledger, and returns the copies that are to be dropped. unproven says that some
// broker has not answered for one of them.
func (s *Syncer) review(ctx context.Context, r review) (drop []deletenote.Fate, unproven bool, _ error) {
	all := s.deletions(ctx, r)
	if len(all) == 0 {
		return nil, false, nil
	}

	there := askAll(ctx, s.o.Client, sortedKeys(all))
	here := askAll(ctx, s.local.Client, sortedKeys(all))
	var g errgroup.Group
	g.SetLimit(atOnce)
	for _, d := range all {
		if id := d.sourceID(); d.facts.Source == Absent || !id.IsZero() {
			d.facts.Source, _ = there.of(d.Topic, id, 0)
		}
		d.facts.Destination, _ = here.of(d.Topic, d.Here, d.Partitions)
		note := d.Fate(deletenote.Orphaned)
		if d.note.About(d.Copy) {
			note = *d.note
		}
		note.Again = d.facts.Source == Other
		note.Cause = d.cause
		switch next := Next(d.facts); {
		case next == Wait:
			unproven = true
		case next == Drop:
			drop = append(drop, note)
		case next == Keep:
			s.log.Warn("the source has deleted a topic, and its copy is kept",
				"topic", d.Topic, "created_again", note.Again, "cause", cmp.Or(note.Cause, "unknown"))
			g.Go(func() error { return s.local.renote(ctx, d.life, &note) })
		case next == Clear:
			g.Go(func() error { return s.local.renote(ctx, d.life, nil) })
		case next == End && d.stage == Announced:
			g.Go(func() error { return s.endUnborn(ctx, d.life) })
		}
	}
	return drop, unproven, g.Wait()
}

// endUnborn ends a topic that the source has deleted before its copy began. The empty topic that Lockstep has created
// for it goes too, or it would pass for an ordinary one. Only such a topic is shown under the source's id.
func (s *Syncer) endUnborn(ctx context.Context, l life) error {
	if shown := s.local.View.TopicIDs(l.Topic).Shown; shown.IsZero() || shown != l.Source {
		return s.local.noteEnd(ctx, l)
	}
	if err := s.dropUnborn(ctx, l.Topic, l.Source); err != nil || s.begun(l.Topic) {
		return err
	}
	if err := s.local.noteEnd(ctx, l); err != nil {
		return err
	}
	// A sync may have created the topic meanwhile. If it does so later, it finds the note.
	return s.dropUnborn(ctx, l.Topic, l.Source)
}

// dropUnborn deletes the empty topic that was created for the source's topic with the given id.
func (s *Syncer) dropUnborn(ctx context.Context, topic string, source ledger.ID) error {
	have, err := s.destination(ctx, topic)
	if err != nil || have == nil {
		return err
	}
	full, _, err := s.holding(ctx, topic)
	if err != nil || len(full) > 0 {
		return err
	}
	now, err := s.current(ctx, time.Now()) // another instance may just have begun a copy in that topic
	if err != nil {
		return err
	}
	switch c := deletenote.CopyOf(now.View(), topic); { // c.Records counts the topic's partitions in the ledger.
	case c.Begun:
		return nil // Mirroring into the topic has begun, so it may no longer be empty.
	case c.Records > 0 && c.Source != source:
		return nil // The ledger has entered a later source topic of that name, which is about to be mirrored into this one.
	}
	if err := s.local.deleteByID(ctx, topic, ledger.ID(have.ID)); err != nil {
		s.log.Warn("an empty topic stays, although the source has deleted it", "topic", topic, "err", err)
	}
	return nil
}

// deletions returns the topics for which the ledger must change if the source's list is true.
func (s *Syncer) deletions(ctx context.Context, r review) map[string]deletion {
	names := s.local.View.Topics()
	for _, f := range deletenote.All(s.local.View) {
		names[f.Topic] = true
	}
	out := map[string]deletion{}
	var much *bool
	disaster := func() bool {
		if much == nil {
			much = new(s.disaster(ctx, r))
		}
		return *much
	}

	for name := range names {
		switch {
		case ledger.IsDrillTopic(name), !r.means(name):
			continue // A drill removes its own topic, and other topics are left to the search that is responsible for them.
		case !s.o.Filter.Match(name), s.Deleted():
			continue // The mirror doesn't select the topic, or mirrors nothing any more, so its absence from the list proves nothing.
		}
		l := lifeOf(s.local.View, name)
		if !s.answersFor(l) {
			continue
		}
		d := deletion{life: l, facts: Facts{Source: Absent, Destination: Same, Ledger: l.stage}}
		if t, ok := r.found[name]; ok {
			d.facts.Source = s.sourceSide(ctx, l, t, r.listed)
		}
		if Next(d.facts) == Keep {
			d.cause = s.cause(l, disaster)
			d.facts.Due = s.due(l, d.cause, r)
		}
		switch Next(d.facts) {
		case Keep:
			// The note has to be written if there is none about this copy, or if it is out of date.
			if !l.note.About(l.Copy) || l.note.Again != (d.facts.Source == Other) || l.note.Cause != d.cause {
				out[name] = d
			}
		case Drop, Clear, End:
			out[name] = d
		default:
		}
	}
	return out
}

// answersFor reports whether this source can tell that a topic was deleted.
func (s *Syncer) answersFor(l life) bool {
	if l.Records == 0 {
		return l.note != nil && (l.note.Mirror == s.o.Name || l.note.Mirror == "")
	}
	return l.Mirror == s.o.Name && l.Cluster == s.State().Cluster && !l.Unreadable
}

// due reports whether the copy of a topic that the source has deleted is to be deleted now. l is what the ledger says about it.
func (s *Syncer) due(l life, cause deletenote.Cause, r review) bool {
	switch {
	case s.o.DeleteAfter <= 0:
		return false // Without topics.delete_after, every copy is kept.
	case cause == deletenote.Disaster:
		return false // The source has lost much at once, so this copy may be the last one (M27).
	case !l.Stop.IsZero():
		return false // An operator has asked for a failover, which keeps the copy.
	case r.fenced && cause == deletenote.ByClient:
		return true // The clients are about to move here, and must not find a topic again that they have deleted.
	}
	// Any other copy goes when topics.delete_after has passed since the ledger noted the deletion of this very topic.
	return l.note.About(l.Copy) && time.Since(l.note.At) >= s.o.DeleteAfter
}

// sourceID returns the id of the source's topic that the ledger names.
func (l life) sourceID() ledger.ID {
	if l.Records == 0 && l.note != nil {
		return l.note.Source
	}
	return l.Source
}

// sourceSide compares a topic that the source lists with the one that the ledger names. Doubtful means that it may be either the same or
// another one, and never leads to the deletion of the copy.
func (s *Syncer) sourceSide(ctx context.Context, l life, t kadm.TopicDetail, listed time.Time) Side {
	was := l.sourceID()
	is := ledger.ID(t.ID)
	switch {
	case t.Err != nil:
		return Unknown
	case l.stage == None:
		return Other
	case l.stage == Retired && l.note.Switched:
		return Same // the clients are here, so no topic of the source may come back under that name
	case l.Records > 0 && l.Cluster != s.State().Cluster:
		return Same // the ids of two clusters say nothing about each other
	case was.IsZero() || is.IsZero():
		if l.note.About(l.Copy) && listed.After(l.note.At) {
			return Other // the name was proved to be free in between
		}
		return Same
	case was == is, l.stage == Following && s.restarting(l.Topic, is):
		return Same
	case l.stage == Own || !l.Begun:
		return Other // The ids differ, and no copy here follows the source.
	}

	// The ids differ. But if the source is read through a Lockstep, that may have begun to show another id for the same topic. r is the
	// topic's entry in that Lockstep's ledger, and OwnTopicID is the id that its brokers have.
	r := s.theirs.Record(ctx, l.Topic, 0, listed)
	switch {
	case r.Reading != epoch.Absent && r.Reading != epoch.Present:
		return Doubtful // The source's ledger can't be read, so it may still be the same topic.
	case r.OwnTopicID == epochstate.IDText(was):
		return Doubtful // The source's brokers still have the topic under the id that the ledger here names.
	}
	return Other
}

// restarting reports whether an operator's failback allows the copy to be replaced by the source's present topic of that name.
func (s *Syncer) restarting(topic string, present ledger.ID) bool {
	tied := false
	s.local.View.EachOf(topic, func(e *ledger.Partition) {
		if r := e.Record; r != nil && r.SourceTopicID != present {
			// The partition is a copy of an earlier topic. It must not be replaced while it still mirrors that topic (Bound), or if its
			// failback lacked --discard-local, because nobody has agreed to lose its records.
			keepsRecords := r.State != epoch.StateStopped && !r.DiscardLocal
			tied = tied || Bound(e) || keepsRecords
		}
	})
	return !tied
}

// followDeletions is the part of a sync that concerns deleted topics. Each topic's note has one owner.
//
// A topic that the source has deleted is either noted, or looked at again soon. Its partitions fail by themselves, and without the
// note a switch is refused because they are FAILED. So followDeletions reports whether a deletion has yet to be noted.
func (s *Syncer) followDeletions(ctx context.Context, l *Snapshot) (unnoted bool) {
	r := review{found: l.Found, listed: l.Listed, means: func(topic string) bool { return s.local.Owned.Has(deletenote.Home(topic)) }}
	s.keepOriginals(ctx, r)
	s.dropOriginals(ctx, r)
	drop, unproven, err := s.review(ctx, r)
	if len(drop) > 0 {
		now, unread := s.current(ctx, time.Now())
		err = errors.Join(err, unread)
		if unread == nil {
			err = errors.Join(err, s.dropCopies(ctx, now, drop))
		}
	}
	err = errors.Join(err, s.dropOldWitnesses(ctx, r))
	if err != nil && ctx.Err() == nil {
		s.log.Warn("a deletion on the source is not noted in the ledger yet", "err", err)
	}
	return unproven || err != nil
}

// dropCopies has the copies deleted that no operator has stopped. Such a stop may lie in any ledger partition.
func (s *Syncer) dropCopies(ctx context.Context, now ledger.SyncedView, drop []deletenote.Fate) (err error) {
	for _, f := range drop {
		was := lifeOf(now.View(), f.Topic)
		f.Step = deletenote.Dropping
		f.Error = ""
		// The review may have gone by an older ledger. The copy must still be the same, noted as deleted, and not failed over.
		if f.About(was.Copy) && was.note.About(was.Copy) && was.Stop.IsZero() {
			s.log.Warn("the source has deleted a topic, and topics.delete_after has passed: its copy is deleted", "topic", f.Topic)
			err = errors.Join(err, s.local.renote(ctx, was, &f))
		}
	}
	return err
}

const stillHere = "the source has deleted it, but it is still here: "

// Notice asks for a sync if the source's metadata or ledger shows a deletion or new partitions that the last sync has not seen.
// Another instance may have seen those partitions, and wait for this one's records. It also asks once a lost topic's records are back.
func (s *Syncer) Notice(source Listing) {
	st := s.State()
	if time.Since(st.At) < time.Second {
		return
	}
	if st.Err == nil && !maps.Equal(st.originals, s.originalsDue()) {
		s.Soon()
		return
	}
	for name, t := range st.Topics {
		// side compares the source's present topic with the one that the last sync found. It counts only if the metadata is sure.
		shape, sure := source(name)
		side := compare(shape, ledger.ID(t.Source.ID), int32(len(t.Source.Partitions)))
		// The last sync refused the topic because the ledger had lost its entries, and those are back.
		restored := Reason(t.Err) == ledgerLost && !s.local.View.Lost(name)
		deleted := side == Absent || side == Other // The source has deleted the topic, and may have created it again.
		grown := side == Grown && t.Err == nil     // A topic that is mirrored has new partitions.
		changed := sure && (deleted || grown)
		if restored || changed {
			s.Soon()
			return
		}
	}
}

// NoticeNew asks for a sync if a list of all the source's topics has selected ones, or partitions, that the last sync has not seen.
func (s *Syncer) NoticeNew(all kadm.TopicDetails) {
	st := s.State()
	switch {
	case st.look == nil, st.Err != nil: // the next sync is on its way
		return
	case s.Deleted(), s.local.View.ClientLocation(s.o.Name).OnThisCluster: // no client waits for a copy of this source
		return
	}
	for name, t := range all {
		if t.Err != nil || !s.Selects(name, t.IsInternal) {
			continue
		}
		seen, found := st.look.Found[name]
		if !found || seen.ID != t.ID || len(seen.Partitions) < len(t.Partitions) {
			s.Soon()
			return
		}
	}
}

// Gone reports whether the source has deleted a topic that it has listed, whether or not another has taken the name. It
// asks the source only if the newest sync did not find that topic.
func (s *Syncer) Gone(ctx context.Context, listed kadm.TopicDetail) bool {
	n := len(listed.Partitions)
	t := s.State().Topics[listed.Topic]
	found := t != nil && t.missed.IsZero() // missed is set once the source's list has lacked the topic.
	if found && t.Source.ID == listed.ID && len(t.Source.Partitions) >= n {
		return false // The newest sync has found the same topic.
	}

	side, partitions := askAll(ctx, s.o.Client, []string{listed.Topic}).of(listed.Topic, ledger.ID(listed.ID), 0)
	switch side {
	case Absent, Other:
		return true // The source has no topic of that name, or one with another id.
	case Unknown:
		return false // The brokers' responses prove nothing.
	}
	// Without topic ids, only a smaller number of partitions betrays the other topic.
	return int(partitions) < n
}

// CarryDeletions notes the source's deletions for the failover or switch that o orders, given the selected topics that the source has just
// listed. While a switch holds the clients back (AtFence), it also deletes the copies that are due, and waits for that for at most
// patience. kept says why such a copy is still here.
func (s *Syncer) CarryDeletions(
	ctx context.Context,
	o *ledger.FailoverOrder,
	found map[string]kadm.TopicDetail,
	patience time.Duration,
) (kept map[string]string, _ error) {
	match, err := o.Matcher()
	if err != nil {
		return nil, err
	}
	r := review{found: found, listed: time.Now(), means: match, fenced: o.AtFence()}
	if r.fenced && s.o.DeleteAfter > 0 {
		s.AwaitWitnesses(ctx)
	}
	s.keepOriginals(ctx, r)
	if !r.fenced {
		_, _, err = s.review(ctx, r)
		return nil, err // a stop keeps every copy, and its commands may still be on their way
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	kept = map[string]string{}
	maps.Copy(kept, s.dropOriginals(ctx, r))
	drop, _, err := s.review(ctx, r) // it comes second, because a regular sync may just have given records to an original
	if len(drop) > 0 {
		now, unread := s.current(ctx, r.listed) // AwaitWitnesses has usually read that far
		if unread != nil {
			return kept, errors.Join(err, unread)
		}
		drop = slices.DeleteFunc(drop, func(f deletenote.Fate) bool { return !deletenote.CopyOf(now.View(), f.Topic).Stop.IsZero() })
	}

	var mu sync.Mutex
	var dropping sync.WaitGroup
	for _, f := range drop {
		s.log.Warn("the source has deleted a topic, and topics.delete_after is set: its copy is deleted", "topic", f.Topic, "by", o.By)
	}
	// A regular sync may just have begun to delete a copy. The switch must see that end, or it would miss a new topic of that name.
	// Dropping means that the copy is to be deleted, and Ending that its ledger entries are being removed. Error is set if that has failed.
	for _, f := range deletenote.All(s.local.View) {
		underWay := (f.Step == deletenote.Dropping || f.Step == deletenote.Ending) && f.Error == ""
		if underWay && f.Mirror == s.o.Name && match(f.Topic) {
			drop = append(drop, *f)
		}
	}
	for _, f := range drop {
		dropping.Go(func() {
			if err := deletenote.Drop(ctx, s.local.View, s.local.Writer, f); err != nil {
				mu.Lock()
				defer mu.Unlock()
				kept[f.Topic] = stillHere + err.Error()
			}
		})
	}
	dropping.Wait()
	return kept, err
}
