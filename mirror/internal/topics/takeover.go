package topics

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
)

// This file handles a topic that exists on the destination before the ledger has any entry for it.

// needsFailback is the reason code for not mirroring into a topic that may have diverged records. Mirroring would hide those records, so
// Lockstep waits until an operator requests a failback.
const needsFailback = "needs_failback"

// takeOver decides whether the mirror may write into a topic that already exists on this cluster, the destination. Each partition must meet
// one of these conditions:
//   - The partition is empty.
//   - This is a failback: the other cluster's ledger shows that the partition was mirrored from this cluster until a failover.
//   - An operator has requested a failback with --discard-local.
//
// Any other topic is left unchanged, and its clients notice nothing. Even an empty topic is refused if it is still mirrored in the opposite
// direction, or if the other cluster's ledger can't rule that out. takeOver reads that ledger at least up to the given time.
func (s *Syncer) takeOver(ctx context.Context, t *Topic, have *kadm.TopicDetail, since time.Time) error {
	name := t.Source.Topic
	self := s.local.Instance.ClusterID()
	source := s.State().Cluster
	if self == "" {
		return ErrPending // the destination's cluster id is not known yet
	}
	// For a new copy, the topic id that clients see is written to the ledger before the partitions' entries. If only the id is present, the
	// topic may be a copy whose entries this instance has not read yet. So read the rest of the ledger first.
	if view := s.local.View; ledger.TopicIDNote.Find(view, name) != nil && !view.HasTopic(name) {
		if _, err := s.currentLedger(ctx, time.Now()); err != nil {
			// The ledger could not be read to its end in time. The caller ignores this error if the partitions' entries show by now that
			// copying has begun.
			return err
		}
	}

	dropped := map[int32]bool{}
	sourceStates := map[int32]epoch.SourceRecord{}
	for p := range int32(len(t.Source.Partitions)) {
		if c := s.local.View.Command(name, p); c != nil && c.Mirror == s.o.Name && c.DiscardLocal {
			dropped[p] = true
			continue
		}
		r := s.sourceLedger.Record(ctx, name, p, since)
		switch r.Reading {
		case epoch.Absent, epoch.Present:
		default:
			return refuse(fault.SourceLedger,
				"topic %s exists here, and the source's ledger can't tell whether it may be mirrored into: %s", name, r.Err)
		}
		if r.Opening {
			return ErrPending // A switch has moved the clients to the source, and the source's partition will fail over in a moment.
		}
		if epoch.CheckLoop(self, true, source, r) != epoch.LoopNone {
			return loopError()
		}
		sourceStates[p] = r
	}

	now, err := s.currentLedger(ctx, since) // The clients may have moved to or from this cluster while it was unreachable.
	if err != nil {
		return err
	}
	return s.checkLocalRecords(ctx, now, t, have, dropped, sourceStates)
}

// checkLocalRecords is the part of takeOver that protects the records in the destination's existing topic. It returns an error if mirroring
// would hide records without an operator's consent, or if clients still use the topic.
//
// The ledger must be up to date, because missing entries matter: for example, no entry about a front means that the mirror has none. The
// parameter dropped lists the partitions whose records the operator has given up with --discard-local. sourceStates has the other
// partitions' states in the source's ledger.
func (s *Syncer) checkLocalRecords(
	ctx context.Context,
	now ledger.SyncedView,
	t *Topic,
	have *kadm.TopicDetail,
	dropped map[int32]bool,
	sourceStates map[int32]epoch.SourceRecord,
) error {
	name := t.Source.Topic
	self := s.local.Instance.ClusterID()
	if len(sourceStates) > 0 && s.isDeletedOriginal(have) {
		// This instance has only just learnt from the source's ledger that clients have deleted the topic there. The source's current topic
		// is a new one, and must wait until the old topic on this cluster has been dealt with.
		return ErrPending
	}
	if len(sourceStates) > 0 && s.frontUsesLocal(now.View(), name) {
		return refuse(fault.Loop, "a front sends its clients to this cluster: it is an ordinary topic here")
	}
	if n, m := len(t.Source.Partitions), len(have.Partitions); m > n {
		return s.deleteAutoCreated(ctx, now, have, partitionCountError(name, m, n))
	}

	full, records, err := s.local.nonEmptyPartitions(ctx, *have)
	if ask.Absent(err) || errors.Is(err, kerr.NotLeaderForPartition) {
		return ErrPending // The brokers disagree about the topic, as they do for a moment after Lockstep has created it.
	}
	if err != nil {
		return err
	}
	// The map is not nil even for an empty topic, because chooseID takes nil to mean that the topic didn't exist.
	t.takenOver = map[int32]bool{}
	us := epoch.Identity{Cluster: self, TopicID: epochstate.IDText(ledger.ID(have.ID))}
	for p := range full {
		// In a failback, the other cluster has earlier copied this partition from this cluster. Its ledger normally shows up to which
		// leader epoch and offset. That position is missing if the copy was still empty at the failover. leftEmpty recognises this case, so
		// that the failback is accepted anyway.
		leftEmpty := sourceStates[p].From == self && t.Source.ID == have.ID && now.ClientLocation(s.o.Name).Unfenced
		if !dropped[p] && !leftEmpty && epoch.ValidPair(sourceStates[p].PairsNow(epochstate.IDText(ledger.ID(t.Source.ID))), us).None() {
			// This is not a failback: the other cluster's ledger doesn't show that these records were ever copied there. Mirroring into the
			// partition would drop them all.
			return refuse("foreign_topic",
				"topic %s exists on the destination with %d offsets of another origin and is left alone: "+
					"rename or delete it there, exclude it from the mirror, or drop its records with %s",
				name, records, problem.Run("failback --mirror", s.o.Name, "--topic", name, "--discard-local"))
		}
		if !dropped[p] && !s.mayTruncate(now, name, p) {
			// Mirroring would truncate the log, and could hide records that exist nowhere else. So it waits for an operator's failback
			// (W25).
			return refuse(needsFailback,
				"the clients left this cluster in a failover, so topic %s may have records that the source lacks: %s hides them, and lets it follow",
				name, problem.Run("failback --all"))
		}
		t.takenOver[p] = true
	}
	return nil
}

// currentLedger waits until this instance has read everything that was written to the ledger before since. It returns ErrPending if the
// wait times out.
func (s *Syncer) currentLedger(ctx context.Context, since time.Time) (ledger.SyncedView, error) {
	ctx, cancel := transit.WithTimeout(ctx, timing.Lease)
	defer cancel()
	now, err := s.local.View.Sync(ctx, since)
	if err != nil {
		return now, ErrPending
	}
	return now, nil
}

func (s *Syncer) mayTruncate(now ledger.SyncedView, topic string, p int32) bool {
	role := now.ClientLocation(s.o.Name).RoleForSeq(0)
	if c := now.Command(topic, p); c != nil {
		role.SwitchSeq = c.By.Mark
		role.Requested = c.Desired
	}
	return role.MayTruncate()
}

// frontUsesLocal reports whether a front passes the topic's clients to this cluster.
//
// When a topic has failed over to the other cluster, Lockstep may begin to mirror it back without an operator. But a failover of a single
// topic doesn't move a front's clients. They still write to this cluster, so the topic must not fail back then.
func (s *Syncer) frontUsesLocal(view *ledger.View, topic string) bool {
	now := time.Now()
	ours := view.HasFront(s.o.Name, now)
	if ours && view.ClientLocation(s.o.Name).OnThisCluster {
		return true
	}
	theirs, _ := s.sourceLedger.Followed()
	if theirs == nil {
		return false
	}
	// A front may also belong to a mirror in the opposite direction, which copies from this cluster to the other cluster. The other
	// cluster's ledger, theirs, shows which cluster that front's clients use.
	parts := []*ledger.Partition{theirs.Partition(topic, 0)}
	if parts[0] == nil {
		// The other cluster's ledger has no entry for the topic, perhaps because the topic was just deleted there. Such an entry would name
		// the mirror whose front must be checked. So the mirrors of all other topics are checked instead.
		parts = theirs.All()
		// If this mirror is a wave, moved is true if the wave's clients have moved to the other cluster. The other cluster's ledger must be
		// read for that, because this cluster's Lockstep may run no front.
		moved := theirs.HasFront(s.o.Name, now) && theirs.ClientLocation(s.o.Name).OnThisCluster
		if (ours || moved) && s.o.IsSiblingWave != nil {
			// This wave's fronts pass clients to the source, so the topics of the other waves are ignored.
			parts = slices.DeleteFunc(parts, func(p *ledger.Partition) bool {
				return p.Record != nil && p.Record.Mirror != s.o.Name && s.o.IsSiblingWave(p.Record.Mirror)
			})
		}
	}
	self := s.local.Instance.ClusterID()
	return slices.ContainsFunc(parts, func(p *ledger.Partition) bool {
		if p.Record == nil || p.Record.SourceCluster != self {
			return false // The source's partition is not a copy from this cluster.
		}
		// The partition's mirror copies from this cluster to the other cluster. If that mirror has a front whose clients have not moved
		// yet, they still write to this cluster.
		return !theirs.ClientLocation(p.Record.Mirror).OnThisCluster && theirs.HasFront(p.Record.Mirror, now)
	})
}

func loopError() error {
	return refuse(fault.Loop, "the source mirrors it from here, directly or over other clusters: it is an ordinary topic here")
}

// WouldLoop reports whether a topic is already mirrored in the opposite direction, from this cluster to the other cluster. Mirroring the
// topic back would create a loop.
//
// The result stays true after the topic has failed over to the other cluster, as long as a front passes the clients to this cluster. Those
// clients may have deleted the topic here, and mirroring would bring it back.
func (s *Syncer) WouldLoop(ctx context.Context, topic string, since time.Time) bool {
	_, proxied := s.sourceLedger.Followed()
	if !proxied {
		return false
	}
	r := s.sourceLedger.Record(ctx, topic, 0, since)
	self := s.local.Instance.ClusterID()
	switch {
	case r.Reading != epoch.Present:
		return false // The source's ledger shows no entry for the topic.
	case r.From != self && !slices.Contains(r.Path, self):
		return false // The source's copy doesn't come from this cluster, either directly or through other clusters.
	}
	return r.State.Active() || s.frontUsesLocal(s.local.View, topic)
}

// IsExpectedRefusal reports whether err is a refusal that needs no action from an operator. Either the source mirrors the topic from this
// cluster, or the topic was deleted on this cluster after a failover.
func IsExpectedRefusal(err error) bool {
	var te *topicError
	return errors.As(err, &te) && (te.reason == fault.Loop || te.reason == "destination_topic_deleted")
}

// takeOverUnlessBegun calls takeOver, which checks whether the mirror may write into a topic that already exists on the destination. That
// check can fail because the topic contains records. But if mirroring has begun in the meantime, the mirror itself has written those
// records. takeOverUnlessBegun then ignores the error, and returns true.
func (s *Syncer) takeOverUnlessBegun(ctx context.Context, t *Topic, have *kadm.TopicDetail, since time.Time) (began bool, err error) {
	err = s.takeOver(ctx, t, have, since)
	if err != nil && s.begun(t.Source.Topic) {
		t.takenOver = nil
		return true, nil
	}
	return false, err
}

// nonEmptyPartitions returns the partitions of a destination topic that contain records, and their total number of offsets.
//
// Callers delete or overwrite what is empty. So the error is [ErrPending] if a broker's metadata lacks one of t's partitions.
func (lc *Local) nonEmptyPartitions(ctx context.Context, t kadm.TopicDetail) (full map[int32]bool, n int64, err error) {
	starts, ends, err := ask.Bounds(ctx, lc.Client, logread.HighWatermark, t.Topic)
	if err != nil {
		return nil, 0, fmt.Errorf("list the offsets of topic %s on the destination: %w", t.Topic, err)
	}
	for partition := range t.Partitions {
		if ends.Of(t.Topic, partition).Err != nil {
			return nil, 0, ErrPending
		}
	}
	full = map[int32]bool{}
	for k, end := range ends.Known() {
		start := starts.Of(t.Topic, k.Partition).Offset
		if end > start {
			n += end - start
			full[k.Partition] = true
		}
	}
	return full, n, nil
}

// AllStopped reports whether all partitions of a topic are STOPPED. A sync doesn't change such a topic.
func (s *Syncer) AllStopped(topic string) (stopped bool) {
	for p := int32(0); ; p++ {
		e := s.local.View.Partition(topic, p)
		if e == nil {
			return p > 0
		}
		if e.Record == nil || e.Record.State != epoch.StateStopped {
			return false
		}
	}
}

// describeDestination describes the destination's topic without changing it.
func (s *Syncer) describeDestination(ctx context.Context, have *kadm.TopicDetail) (*Copy, error) {
	cs, err := topicadmin.Configs(ctx, s.dst, have.Topic)
	if err != nil {
		return nil, refuse("describe_configs", "%w", err)
	}
	return &Copy{ID: have.ID, Compacted: cs[have.Topic].Compacted()}, nil
}

func partitionCountError(topic string, dstCount, srcCount int) error {
	return refuse("partition_count",
		"topic %s has %d partitions on the destination but %d on the source: partitions can't be taken away; "+
			"delete the destination's topic, or add partitions on the source", topic, dstCount, srcCount)
}
