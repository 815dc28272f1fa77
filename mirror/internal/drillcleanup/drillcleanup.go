// Package drillcleanup removes what a drill has created: its stand-in topics and its group on both clusters, and their entries
// in the ledger. The instances do that for every drill, so one that was killed is undone like one that has finished.
package drillcleanup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	// home is the ledger partition whose owner ends silent drills and deletes topics.
	home       = 0
	lookEvery  = 200 * time.Millisecond
	retryEvery = 5 * time.Second
	patience   = 15 * time.Second
)

// Mirrors is what a [Sweeper] needs of the instance's mirrors.
type Mirrors interface {
	// Owns reports whether this instance may write a ledger partition.
	Owns(n int32) bool
	// Follow makes the drill's mirror take in the stand-ins, or let go of them if the drill has ended.
	Follow(d *ledger.Drill)
	// Runs reports whether this instance still runs a partition.
	Runs(topic string, partition int32) bool
	// Delete removes an owned partition from the ledger.
	Delete(ctx context.Context, topic string, partition int32) error
	// Source returns a client of a mirror's source, or nil if the mirror is gone.
	Source(mirror string) *kadm.Client
	// Warn replaces the warnings about leftovers, by mirror.
	Warn(map[string][]string)
}

// Sweeper follows the drills in the ledger. All exported fields are required.
type Sweeper struct {
	View        *ledger.View
	Writer      *ledger.Writer
	Destination *kadm.Client
	Mirrors     Mirrors
	Logger      *slog.Logger
	// Grace is how long a request that was under way at a drill's end may take. It could create a stand-in again, so
	// everything is removed once more after this time, and only then is the drill forgotten.
	Grace time.Duration

	drills map[string]*watch
}

// watch holds what this instance has seen of a drill. It uses its own clock only, because the command's may differ.
type watch struct {
	note  *ledger.Note
	heard time.Time // when that note was first seen
	due   time.Time // of the next removal
	swept bool      // the latest removal has succeeded
}

// Run follows the drills until ctx ends.
func (s *Sweeper) Run(ctx context.Context) {
	for {
		changed := s.View.Changed()
		began := time.Now()
		notes := ledger.DrillNote.All(s.View)
		// That walks all notes, so it is rarer in a ledger that has many.
		rest := min(max(lookEvery, 100*time.Since(began)), retryEvery)
		s.look(ctx, notes)
		if !backoff.Sleep(ctx, rest) {
			return
		}
		if len(notes) == 0 {
			if !turn.Wait(ctx, changed) {
				return
			}
		}
	}
}

func (s *Sweeper) look(ctx context.Context, notes []*ledger.Note) {
	next := map[string]*watch{}
	warnings := map[string][]string{}
	for _, n := range notes {
		d, err := ledger.DrillNote.Read(n)
		if err != nil { // it is left to the release that wrote it
			continue
		}
		w := s.drills[d.ID]
		if w == nil || w.note != n || !s.View.Fresh() {
			w = &watch{note: n, heard: time.Now()}
		}
		next[d.ID] = w
		s.Mirrors.Follow(d)
		var end ledger.DrillEnd
		if ledger.DrillEndNote.Find(s.View, d.ID) != nil {
			end, _ = ledger.DrillEndNote.Value(s.View, d.ID) // an unreadable answer is written again
			err = s.undo(ctx, d, end, w)
		} else if now, read := s.View.SyncedSince(w.heard.Add(d.HeartbeatTimeout)); read && s.Mirrors.Owns(home) {
			err = s.abandon(ctx, now, d, w)
		}
		if err != nil && ctx.Err() == nil {
			s.Logger.Warn("a drill's topics are not removed yet; Lockstep tries again", "drill", d.ID, "err", err)
		}
		if end.Error != "" {
			warnings[d.Mirror] = append(warnings[d.Mirror],
				"a drill has left topics behind, and Lockstep keeps trying to delete them: "+end.Error)
		}
	}
	s.drills = next
	s.Mirrors.Warn(warnings)
}

// abandon ends a drill whose command has died, which shows in that it has written no newer note. The list of notes can't tell
// that, because the removal of another drill may have taken long since it was made.
func (s *Sweeper) abandon(ctx context.Context, now ledger.SyncedView, d *ledger.Drill, w *watch) error {
	if ledger.DrillNote.Find(now, d.ID) != w.note {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	s.Logger.Warn("a drill has fallen silent, so Lockstep removes its topics", "drill", d.ID, "by", d.By, "step", d.Step)
	if last := now.LastDrill(d.Mirror); last == nil || last.At.Before(d.Began) {
		err := s.Writer.PutNotes(ctx, ledger.DrillResultNote.New(d.Mirror, ledger.DrillResult{
			ID: d.ID, Mirror: d.Mirror, By: d.By, At: d.Began, Topics: d.Topics, LostRecords: -1,
			Text: fmt.Sprintf("The drill was killed or cut off at the step %q. Lockstep removes its topics by itself.", d.Step),
		}))
		if err != nil {
			return err
		}
	}
	return s.Writer.PutNotes(ctx, ledger.DrillEndNote.New(d.ID, ledger.DrillEnd{}))
}

// undo takes the next step towards removing a drill. The records go first, because a mirror partition whose topic
// disappears is FAILED. end is the result of the last removal as the ledger has it, or zero before the first.
func (s *Sweeper) undo(ctx context.Context, d *ledger.Drill, end ledger.DrillEnd, w *watch) error {
	ctx, cancel := context.WithTimeout(ctx, 3*patience)
	defer cancel()
	if found, err := s.dropRecords(ctx, d); found {
		w.due = time.Time{}
		w.swept = false
		return err
	}
	if !s.Mirrors.Owns(home) {
		return nil // Only the instance that owns this ledger partition deletes the topics.
	}
	if end != (ledger.DrillEnd{}) && time.Now().Before(w.due) {
		return nil // A removal has already succeeded or failed, and the next one is not due yet.
	}

	read, err := s.View.Sync(ctx, time.Now())
	if err != nil {
		return err
	}
	err = s.remove(ctx, read, d)
	if errors.Is(err, errRecordsLeft) {
		return nil // the next look drops them
	}
	if err == nil && w.swept && end.Removed {
		// Without its end, the drill would count as running again.
		if err := s.Writer.PutNotes(ctx, ledger.DrillNote.Tombstone(d.ID)); err != nil {
			return err
		}
		return s.Writer.PutNotes(ctx, ledger.DrillEndNote.Tombstone(d.ID))
	}
	now := ledger.DrillEnd{Removed: true}
	w.due = time.Now().Add(s.Grace)
	w.swept = err == nil
	if end.Removed {
		return nil // a second removal that fails has most likely nothing to remove, so it is not urgent
	}
	if err != nil {
		w.due = time.Now().Add(retryEvery)
		now = ledger.DrillEnd{Error: strings.ReplaceAll(err.Error(), "\n", "; ")}
	}
	if now == end {
		return nil
	}
	if e := s.Writer.PutNotes(ctx, ledger.DrillEndNote.New(d.ID, now)); e != nil {
		w.due = time.Time{}
		err = errors.Join(err, e)
	}
	return err
}

// dropRecords deletes this instance's share of the stand-ins' records. It reports whether any instance had one.
func (s *Sweeper) dropRecords(ctx context.Context, d *ledger.Drill) (found bool, _ error) {
	var all []*ledger.Partition
	for _, topic := range d.StandIns() {
		s.View.EachOf(topic, func(p *ledger.Partition) { all = append(all, p) })
	}
	var g errgroup.Group
	g.SetLimit(ledger.Partitions)
	for _, p := range all {
		if s.Mirrors.Owns(p.LedgerPartition) && !s.Mirrors.Runs(p.Topic, p.Partition) {
			g.Go(func() error { return s.Mirrors.Delete(ctx, p.Topic, p.Partition) })
		}
	}
	return len(all) > 0, g.Wait()
}

var errRecordsLeft = errors.New("a stand-in still has records")

// remove deletes the stand-ins once they have no records. It then does as much as it can, so a source that is away leaves
// nothing on the destination.
func (s *Sweeper) remove(ctx context.Context, now ledger.SyncedView, d *ledger.Drill) error {
	if slices.ContainsFunc(d.StandIns(), now.HasTopic) {
		return errRecordsLeft
	}
	errs := []error{removeFrom(ctx, "destination", s.Destination, d)}
	var notes []*ledger.Note
	for _, n := range now.StandInNotes(d.ID) {
		notes = append(notes, n.Tombstone())
	}
	errs = append(errs, s.Writer.PutNotes(ctx, notes...))
	for _, topic := range d.StandIns() {
		if now.TopicConfigs(topic) != nil {
			errs = append(errs, s.Writer.DeleteTopicConfigs(ctx, topic))
		}
	}
	if source := s.Mirrors.Source(d.Mirror); source != nil {
		errs = append(errs, removeFrom(ctx, "source", source, d))
	} else {
		s.Logger.Warn("a drill's mirror is gone, so its topics may be left on the source: delete them there",
			"mirror", d.Mirror, "topics", d.StandIns())
	}
	return errors.Join(errs...)
}

func removeFrom(ctx context.Context, side string, cluster *kadm.Client, d *ledger.Drill) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	answers, err := cluster.DeleteTopics(ctx, d.StandIns()...)
	for _, a := range answers.Sorted() {
		if err == nil && !errors.Is(a.Err, kerr.UnknownTopicOrPartition) {
			err = a.Err
		}
	}
	if err != nil {
		return fmt.Errorf("delete the topics %s%s_* on the %s: %w", ledger.DrillPrefix, d.ID, side, err)
	}
	// The group's offsets went with the topics, and brokers drop an empty group without offsets by themselves.
	_, _ = cluster.DeleteGroups(ctx, d.Group())
	return nil
}
