// Package drillcleanup removes what a drill has created: its stand-in topics and its consumer group on both clusters, and their entries in
// the ledger. The instances do the removal for every drill, so a drill whose command was killed is cleaned up like a drill that has
// finished.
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

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	// cleanupPartition is a partition of the ledger topic. The instance that owns this partition ends abandoned drills, and deletes the
	// drills' topics.
	cleanupPartition = 0
	scanEvery        = 200 * time.Millisecond
	retryEvery       = 5 * time.Second
	requestTimeout   = 15 * time.Second
)

// Mirrors is the interface through which a [Sweeper], which cleans up after drills, controls the mirrors of its own instance.
type Mirrors interface {
	// Owns reports whether this instance may write to partition n of the ledger topic.
	Owns(n int32) bool
	// Follow makes the drill's mirror copy the drill's stand-in topics, or stop copying them if the drill has ended.
	Follow(d *ledger.Drill)
	// Runs reports whether this instance is still mirroring a partition.
	Runs(topic string, partition int32) bool
	// Delete removes the ledger entries of a partition that this instance owns.
	Delete(ctx context.Context, topic string, partition int32) error
	// Source returns a client of a mirror's source, or nil if the mirror is gone.
	Source(mirror string) *kadm.Client
	// Warn replaces the warnings about topics that drills have left behind. The map's keys are the mirrors' names.
	Warn(map[string][]string)
}

// Sweeper is the background job that cleans up after drills. It watches the drills in the ledger, and deletes a drill's topics, group and
// ledger entries when the drill has ended or its command has died. All exported fields are required.
type Sweeper struct {
	View        *ledger.View
	Writer      *ledger.Writer
	Destination *kadm.Client
	Mirrors     Mirrors
	Logger      *slog.Logger
	// Grace is how long a request that was in flight at the end of a drill may take. Such a request could create a stand-in topic again. So
	// the Sweeper removes everything a second time after Grace, and only then deletes the drill from the ledger.
	Grace time.Duration

	drills map[string]*drillProgress
}

// drillProgress is what this instance remembers about one drill: when the drill's ledger entry last changed, and how far the cleanup has
// got. All times are from the instance's own clock, because the clock of the drill's command may differ.
type drillProgress struct {
	note        *ledger.Note
	firstSeen   time.Time // when this instance first read this version of the drill's ledger entry
	nextRemoval time.Time // when the drill's topics are next to be removed
	removed     bool      // the latest removal has succeeded
}

// Run watches the drills in the ledger and cleans up after them, until ctx ends.
func (s *Sweeper) Run(ctx context.Context) {
	for {
		changed := s.View.Changed()
		began := time.Now()
		notes := ledger.DrillNote.All(s.View)
		// Listing the drills iterates over all entries of the ledger, so the pause is longer if the ledger is large.
		rest := min(max(scanEvery, 100*time.Since(began)), retryEvery)
		s.scan(ctx, notes)
		if !backoff.Sleep(ctx, rest) {
			return
		}
		if len(notes) == 0 {
			if !ctxsync.Wait(ctx, changed) {
				return
			}
		}
	}
}

func (s *Sweeper) scan(ctx context.Context, notes []*ledger.Note) {
	next := map[string]*drillProgress{}
	warnings := map[string][]string{}
	for _, n := range notes {
		d, err := ledger.DrillNote.Read(n)
		if err != nil { // An unreadable ledger entry is skipped, and left to the release of Lockstep that wrote it.
			continue
		}
		w := s.drills[d.ID]
		if w == nil || w.note != n || !s.View.Fresh() {
			w = &drillProgress{note: n, firstSeen: time.Now()}
		}
		next[d.ID] = w
		s.Mirrors.Follow(d)
		var end ledger.DrillEnd
		if ledger.DrillEndNote.Find(s.View, d.ID) != nil {
			end, _ = ledger.DrillEndNote.Value(s.View, d.ID) // If this ledger entry is unreadable, it is written again.
			err = s.cleanUp(ctx, d, end, w)
		} else if now, read := s.View.SyncedSince(w.firstSeen.Add(d.HeartbeatTimeout)); read && s.Mirrors.Owns(cleanupPartition) {
			err = s.endAbandoned(ctx, now, d, w)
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

// endAbandoned ends a drill whose `lockstep drill` process has died. A live process keeps updating the drill's ledger entry, and the caller
// has seen no update for d.HeartbeatTimeout. endAbandoned first looks the entry up again, because it may have been updated while the caller
// was cleaning up another drill.
func (s *Sweeper) endAbandoned(ctx context.Context, now ledger.SyncedView, d *ledger.Drill, w *drillProgress) error {
	if ledger.DrillNote.Find(now, d.ID) != w.note {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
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

// cleanUp takes the next step in removing an ended drill. The states of the drill's partitions are deleted from the ledger first, because a
// mirrored partition whose topic disappears becomes FAILED. Then the topics are deleted. They are deleted a second time after s.Grace, in
// case a delayed request has created them again.
//
// The parameter end is the outcome of deleting the topics, as stored in the ledger. It is zero before the first attempt.
func (s *Sweeper) cleanUp(ctx context.Context, d *ledger.Drill, end ledger.DrillEnd, w *drillProgress) error {
	ctx, cancel := context.WithTimeout(ctx, 3*requestTimeout)
	defer cancel()
	if found, err := s.deleteStates(ctx, d); found {
		w.nextRemoval = time.Time{}
		w.removed = false
		return err
	}
	if !s.Mirrors.Owns(cleanupPartition) {
		return nil // Only the instance that owns this ledger partition deletes the topics.
	}
	if end != (ledger.DrillEnd{}) && time.Now().Before(w.nextRemoval) {
		// The next attempt to delete the topics is not due yet. It is either a retry, or the repetition that follows a success in case a
		// delayed request has created a topic again.
		return nil
	}

	read, err := s.View.Sync(ctx, time.Now())
	if err != nil {
		return err
	}
	err = s.remove(ctx, read, d)
	if errors.Is(err, errStatesLeft) {
		return nil // The next scan deletes the remaining partition states.
	}
	if err == nil && w.removed && end.Removed {
		// The drill's ledger entry is deleted before the entry that records the drill's end. In the opposite order, the drill would appear
		// to be running again.
		if err := s.Writer.PutNotes(ctx, ledger.DrillNote.Tombstone(d.ID)); err != nil {
			return err
		}
		return s.Writer.PutNotes(ctx, ledger.DrillEndNote.Tombstone(d.ID))
	}
	now := ledger.DrillEnd{Removed: true}
	w.nextRemoval = time.Now().Add(s.Grace)
	w.removed = err == nil
	if end.Removed {
		// The topics were deleted successfully before, and this attempt was only a precaution. So even if it has failed, most likely
		// nothing is left, and a retry is not urgent.
		return nil
	}
	if err != nil {
		w.nextRemoval = time.Now().Add(retryEvery)
		now = ledger.DrillEnd{Error: strings.ReplaceAll(err.Error(), "\n", "; ")}
	}
	if now == end {
		return nil
	}
	if e := s.Writer.PutNotes(ctx, ledger.DrillEndNote.New(d.ID, now)); e != nil {
		w.nextRemoval = time.Time{}
		err = errors.Join(err, e)
	}
	return err
}

// deleteStates deletes the states of the drill's partitions from the ledger. It deletes a state only if this instance is responsible for
// the partition, and has stopped mirroring it. found is true if the ledger had a state for any of the drill's partitions, including those
// of other instances.
func (s *Sweeper) deleteStates(ctx context.Context, d *ledger.Drill) (found bool, _ error) {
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

var errStatesLeft = errors.New("a stand-in still has records")

// remove deletes the drill's stand-in topics, once the ledger has no state for any of their partitions. It continues after an error, so the
// destination is cleaned up even if the source is unreachable.
func (s *Sweeper) remove(ctx context.Context, now ledger.SyncedView, d *ledger.Drill) error {
	if slices.ContainsFunc(d.StandIns(), now.HasTopic) {
		return errStatesLeft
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

func removeFrom(ctx context.Context, clusterName string, cluster *kadm.Client, d *ledger.Drill) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	responses, err := cluster.DeleteTopics(ctx, d.StandIns()...)
	for _, a := range responses.Sorted() {
		if err == nil && !errors.Is(a.Err, kerr.UnknownTopicOrPartition) {
			err = a.Err
		}
	}
	if err != nil {
		return fmt.Errorf("delete the topics %s%s_* on the %s: %w", ledger.DrillPrefix, d.ID, clusterName, err)
	}
	// An error is ignored. The group's offsets were deleted with the topics, and brokers remove an empty group without offsets by
	// themselves.
	_, _ = cluster.DeleteGroups(ctx, d.Group())
	return nil
}
