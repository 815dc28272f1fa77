package topics

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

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

// This file handles a topic that exists on the destination before the mirror has a record of it.

// needsFailback is the reason of a topic that may be cut only with an operator's consent.
const needsFailback = "needs_failback"

// takeOver decides whether the mirror may write into such a topic. Each partition must be empty, or share its records
// with the source by a pair (a failback), or have a start with --discard-local. Any other topic is left alone, and its
// clients notice nothing. Even an empty topic is left alone if the source mirrors it from here, or if the source's
// ledger, read after since, can't rule that out.
func (s *Syncer) takeOver(ctx context.Context, t *Topic, have *kadm.TopicDetail, since time.Time) error {
	name := t.Source.Topic
	self := s.local.Instance.ClusterID()
	source := s.State().Cluster
	if self == "" {
		return ErrPending // the destination has not told its id yet
	}
	// Its announcer notes the id first, so a topic with the note alone may be a copy whose records are still unread.
	if view := s.local.View; ledger.TopicIDNote.Find(view, name) != nil && !view.HasTopic(name) {
		if _, err := s.current(ctx, time.Now()); err != nil { // ownOrTaken looks for those records after any refusal
			return err
		}
	}

	dropped := map[int32]bool{}
	there := map[int32]epoch.SourceRecord{}
	for p := range int32(len(t.Source.Partitions)) {
		if c := s.local.View.Command(name, p); c != nil && c.Mirror == s.o.Name && c.DiscardLocal {
			dropped[p] = true
			continue
		}
		r := s.theirs.Record(ctx, name, p, since)
		switch r.Reading {
		case epoch.Absent, epoch.Present:
		default:
			return refuse(fault.SourceLedger,
				"topic %s exists here, and the source's ledger can't tell whether it may be mirrored into: %s", name, r.Err)
		}
		if r.Opening {
			return ErrPending // A switch has brought the clients to the source, and the stop there follows in a moment.
		}
		if epoch.CheckLoop(self, true, source, r) != epoch.LoopNone {
			return echoed()
		}
		there[p] = r
	}

	now, err := s.current(ctx, since) // the clients may have come or left while this cluster was away
	if err != nil {
		return err
	}
	return s.take(ctx, now, t, have, dropped, there)
}

// take is the part of takeOver that rests on what this ledger lacks, such as a front or a failover without a fence. dropped
// are the partitions with --discard-local, and there holds the source's records of the others.
func (s *Syncer) take(
	ctx context.Context,
	now ledger.SyncedView,
	t *Topic,
	have *kadm.TopicDetail,
	dropped map[int32]bool,
	there map[int32]epoch.SourceRecord,
) error {
	name := t.Source.Topic
	self := s.local.Instance.ClusterID()
	if len(there) > 0 && s.isOriginal(have) { // the source's ledger has only just been read that far
		return ErrPending
	}
	if len(there) > 0 && s.fronted(now.View(), name) {
		return refuse(fault.Loop, "a front sends its clients to this cluster: it is an ordinary topic here")
	}
	if n, m := len(t.Source.Partitions), len(have.Partitions); m > n {
		return s.makeWay(ctx, now, have, partitionCount(name, m, n))
	}

	full, records, err := s.holding(ctx, name)
	if err != nil {
		return err
	}
	t.taken = map[int32]bool{} // not nil even for an empty topic: chooseID goes by that
	us := epoch.Identity{Cluster: self, TopicID: epochstate.IDText(ledger.ID(have.ID))}
	for p := range full {
		// A copy that had no record at a failover has no pair either, but it is no stranger.
		leftEmpty := there[p].From == self && t.Source.ID == have.ID && now.ClientLocation(s.o.Name).Unfenced
		if !dropped[p] && !leftEmpty && epoch.ValidPair(there[p].PairsNow(epochstate.IDText(ledger.ID(t.Source.ID))), us).None() {
			// No pair proves that the source shares these records, so mirroring into the partition would drop them all.
			return refuse("foreign_topic",
				"topic %s exists on the destination with %d offsets of another origin and is left alone: "+
					"rename or delete it there, exclude it from the mirror, or drop its records with %s",
				name, records, problem.Run("failback --mirror", s.o.Name, "--topic", name, "--discard-local"))
		}
		if !dropped[p] && !s.mayCut(now, name, p) {
			// The cut could hide records that exist nowhere else, so it waits for an operator's failback (W25).
			return refuse(needsFailback,
				"the clients left this cluster in a failover, so topic %s may have records that the source lacks: %s cuts them, and lets it follow",
				name, problem.Run("failback --all"))
		}
		t.taken[p] = true
	}
	return nil
}

// current waits a while until the view has all that was written before a time. It returns ErrPending if that takes longer.
func (s *Syncer) current(ctx context.Context, since time.Time) (ledger.SyncedView, error) {
	ctx, cancel := transit.WithTimeout(ctx, timing.Lease)
	defer cancel()
	now, err := s.local.View.Sync(ctx, since)
	if err != nil {
		return now, ErrPending
	}
	return now, nil
}

func (s *Syncer) mayCut(now ledger.SyncedView, topic string, p int32) bool {
	role := now.ClientLocation(s.o.Name).RoleForSeq(0)
	if c := now.Command(topic, p); c != nil {
		role.Mark = c.By.Mark
		role.Asked = c.Desired
	}
	return role.MayCut()
}

// fronted reports whether a front shows this cluster. Its clients still write here after an operator has stopped a single
// topic on the other side, so that stop must not begin a failback.
func (s *Syncer) fronted(view *ledger.View, topic string) bool {
	now := time.Now()
	ours := view.HasFront(s.o.Name, now)
	if ours && view.ClientLocation(s.o.Name).OnThisCluster {
		return true
	}
	theirs, _ := s.theirs.Followed()
	if theirs == nil {
		return false
	}
	// theirs is the source's own ledger. In it, Here means that the clients are on the source.
	parts := []*ledger.Partition{theirs.Partition(topic, 0)}
	if parts[0] == nil { // their copy may just have been deleted, so the other topics tell whose source this cluster is
		parts = theirs.All()
		// A peer has no front of its own, so only the source's ledger says where the wave is.
		moved := theirs.HasFront(s.o.Name, now) && theirs.ClientLocation(s.o.Name).OnThisCluster
		if (ours || moved) && s.o.Kin != nil { // this wave's fronts show the source, wherever the other waves are
			parts = slices.DeleteFunc(parts, func(p *ledger.Partition) bool {
				return p.Record != nil && p.Record.Mirror != s.o.Name && s.o.Kin(p.Record.Mirror)
			})
		}
	}
	self := s.local.Instance.ClusterID()
	return slices.ContainsFunc(parts, func(p *ledger.Partition) bool {
		if p.Record == nil || p.Record.SourceCluster != self {
			return false // The source's partition is no copy of this cluster's.
		}
		// The mirror from here to the source has a front, and its clients have not moved to the source. So they still write here.
		return !theirs.ClientLocation(p.Record.Mirror).OnThisCluster && theirs.HasFront(p.Record.Mirror, now)
	})
}

func echoed() error {
	return refuse(fault.Loop, "the source mirrors it from here, directly or over other clusters: it is an ordinary topic here")
}

// Echoes reports whether the source's topic is a copy that a Lockstep there mirrors from this cluster. Mirroring it back would make a loop.
// A copy that an operator has stopped there counts too, while a front still sends the clients to this cluster, because they may have
// deleted the topic here.
func (s *Syncer) Echoes(ctx context.Context, topic string, since time.Time) bool {
	_, proxied := s.theirs.Followed()
	if !proxied {
		return false
	}
	r := s.theirs.Record(ctx, topic, 0, since)
	self := s.local.Instance.ClusterID()
	switch {
	case r.Reading != epoch.Present:
		return false // The source's ledger shows no record of the topic.
	case r.From != self && !slices.Contains(r.Path, self):
		return false // The source's copy doesn't come from here, directly or over other clusters.
	}
	return r.State.Active() || s.fronted(s.local.View, topic)
}

// Elsewhere reports whether a topic is left alone because the source mirrors it from here, or because it was deleted
// here after a failover. That needs no action from an operator.
func Elsewhere(err error) bool {
	var te *topicError
	return errors.As(err, &te) && (te.reason == fault.Loop || te.reason == "destination_topic_deleted")
}

// ownOrTaken calls takeOver, but ignores its refusal if mirroring has begun meanwhile, because the records that it
// found are then the mirror's own. began reports that case.
func (s *Syncer) ownOrTaken(ctx context.Context, t *Topic, have *kadm.TopicDetail, since time.Time) (began bool, err error) {
	err = s.takeOver(ctx, t, have, since)
	if err != nil && s.begun(t.Source.Topic) {
		t.taken = nil
		return true, nil
	}
	return false, err
}

// holding returns the partitions of a destination topic that hold records, and their total number of offsets.
func (s *Syncer) holding(ctx context.Context, topic string) (full map[int32]bool, n int64, err error) {
	starts, ends, err := ask.Bounds(ctx, s.local.Client, logread.HighWatermark, topic)
	if err != nil {
		return nil, 0, fmt.Errorf("list the offsets of topic %s on the destination: %w", topic, err)
	}
	full = map[int32]bool{}
	for k, end := range ends.Known() {
		if start := starts.Of(topic, k.Partition).Offset; end > start {
			n += end - start
			full[k.Partition] = true
		}
	}
	return full, n, nil
}

// Rested reports whether all partitions of a topic are STOPPED. The sync doesn't change such a topic.
func (s *Syncer) Rested(topic string) (stopped bool) {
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

// destinationOnly describes the destination's topic without changing it.
func (s *Syncer) destinationOnly(ctx context.Context, have *kadm.TopicDetail) (*Copy, error) {
	cs, err := topicadmin.Configs(ctx, s.dst, have.Topic)
	if err != nil {
		return nil, refuse("describe_configs", "%w", err)
	}
	return &Copy{ID: have.ID, Compacted: cs[have.Topic].Compacted()}, nil
}

func partitionCount(topic string, here, there int) error {
	return refuse("partition_count",
		"topic %s has %d partitions on the destination but %d on the source: partitions can't be taken away; "+
			"delete the destination's topic, or add partitions on the source", topic, here, there)
}
