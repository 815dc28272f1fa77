package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// setUpGroupSync creates the sync of a mirror's group offsets, unless that sync is turned off.
func (m *Manager) setUpGroupSync(s *runningMirror) {
	if s.o.Groups == nil {
		return
	}
	o := groups.Options{
		Mirror:     s.o.Name,
		Interval:   s.o.Groups.Interval,
		Clients:    s.groupIO,
		Match:      func(name string) bool { return name != Group && s.o.Groups.Filter.Match(name) },
		Logger:     s.log,
		Metrics:    m.groups,
		SourceID:   s.sourceID,
		Translator: s.engine,
		Include:    topicrules.Includes(s.o.Groups.Filter.rules()),
		Progress:   s.copyProgress,
		Notes:      m.opts.View,
		PutNotes:   m.opts.Writer.PutNotes,
	}
	o.Fenced = s.switchFenced
	o.SourceLost = s.sourceLost
	o.SourceNotes = s.sourceNotes
	o.FrontLedgers = s.frontLedgers
	o.AwaitFrontNotes = s.awaitFrontNotes
	o.MirroredBack = s.mirroredBack
	o.FailedBack = s.failedBack
	o.FencedProgress = func() map[partkey.Key]groups.CopyProgress { return s.collectProgress(true) }
	o.MovedGroups = s.movedGroups
	o.Seats = seatnote.Reader{View: m.opts.View}
	o.Warn = func(found []problem.Problem) {
		for i := range found {
			found[i].Mirror = s.o.Name
			found[i].Kind = "groups"
			found[i].Command = problem.Run("describe --mirror", s.o.Name, "--groups")
		}
		s.setWarnings("groups", found)
	}
	o.AdvanceStart = func(k partkey.Key, start int64) {
		if p := s.engine.Partition(k.Topic, k.Partition); p != nil {
			p.PassStart(start)
		}
	}
	lister := &partitionLister{s: s}
	o.Partitions = lister.all
	o.Changed = lister.changed
	o.Versions = lister.versions
	o.OwnershipSeq = func(k partkey.Key) int64 { return m.owned.Acquisitions(ledger.PartitionOf(k.Topic, k.Partition)) }
	// Time can pass before the sync commits a group's offset on the destination. The sync drops the commit if this instance has meanwhile
	// stopped owning or mirroring the partition.
	o.Owns = func(k partkey.Key, topicID ledger.ID, stopped bool) bool {
		p := s.engine.Partition(k.Topic, k.Partition)
		if p == nil || !m.owned.Has(ledger.PartitionOf(k.Topic, k.Partition)) {
			return false
		}
		now, why := p.GroupBounds()
		if stopped {
			return why == groups.Stopped && !m.detached(k.Topic, k.Partition)
		}
		return why == 0 && now.TopicID == topicID
	}
	o.SwitchDecided = func(k partkey.Key) bool { return m.opts.View.FailoverDue(m.opts.View.Partition(k.Topic, k.Partition)) }
	s.groups = groups.New(o)
}

// sourceNotes returns the notes in the source's ledger, or nil if the source is not reached through a Lockstep.
func (s *runningMirror) sourceNotes(ctx context.Context) (ledger.Notes, error) {
	since := time.Now()
	// The source was usually probed for a Lockstep just now, during LOG_ALIGNMENT. So accept the cached result of that probe, however old
	// it is.
	v, _, err := s.sourceView(ctx, time.Time{})
	if err != nil {
		v, _, err = s.sourceView(ctx, since)
	}
	if err != nil || v == nil {
		return nil, err
	}
	return s.syncSourceLedger(ctx, v, since)
}

// mirroredBack returns a function that reports whether the source mirrors a partition from this cluster, or is about to.
func (s *runningMirror) mirroredBack(ctx context.Context) (func(partkey.Key) bool, error) {
	return s.mirroredBackIf(ctx, func(ledger.ClientLocation) bool { return true })
}

// failedBack returns a function that reports whether a partition's clients have come to this cluster without a planned switch, and the
// partition is now mirrored from this cluster back to the source. In such a move, no front has made the clients' requests wait.
func (s *runningMirror) failedBack(ctx context.Context) (func(partkey.Key) bool, error) {
	return s.mirroredBackIf(ctx, func(there ledger.ClientLocation) bool { return !there.Known || there.OnThisCluster || there.Unfenced })
}

// mirroredBackIf returns a predicate on partitions. The predicate is true if two conditions hold. First, the partition is mirrored in the
// opposite direction, from this cluster to the source. Second, pick returns true for the location of the partition's clients, as stored in
// the source's ledger.
func (s *runningMirror) mirroredBackIf(
	ctx context.Context,
	pick func(location ledger.ClientLocation) bool,
) (func(partkey.Key) bool, error) {
	since := time.Now()
	v, bare, err := s.sourceView(ctx, since)
	if err == nil && v != nil {
		_, err = s.syncSourceLedger(ctx, v, since)
	}
	return func(k partkey.Key) bool {
		if v == nil {
			// The mirror connects directly to the source's brokers. If the source has a ledger anyway, bare holds the topics in that
			// ledger. These topics are themselves copies, and the mirror refuses to read copies directly from brokers. So they were not
			// copied to this cluster, and count as mirrored back.
			return bare[k.Topic]
		}
		p := v.Partition(k.Topic, k.Partition)
		if p == nil || p.Record == nil || p.Record.SourceCluster != s.m.clusterID() {
			return false
		}
		return v.Role(p).Follows() && pick(v.ClientLocation(p.Record.Mirror))
	}, err
}

// sourceLost reports whether the source doesn't respond and an operator has declared it lost.
func (s *runningMirror) sourceLost() bool {
	why, _ := s.reachability.cause()
	return why != "" && s.m.opts.View.ClientLocation(s.o.Name).Lost
}

// switchFenced reports whether a planned switch is FENCED, so that the fronts keep clients away from a source that is still running.
func (s *runningMirror) switchFenced() bool {
	st := s.m.opts.View.Switch(s.o.Name)
	return st.Step == epoch.SwitchFenced && !st.Lost
}

// detached reports whether a STOPPED partition has been detached, so that the mirror must no longer change its group offsets. After a
// detach, groups commit the brokers' offsets, which differ from the source's. After `detach --rewrite`, the mirror can't tell any more
// where the source's records end in the log.
func (m *Manager) detached(topic string, partition int32) bool {
	return m.opts.View.Detachment(topic).Step != "" || m.opts.View.Rewritten(topic, partition)
}
