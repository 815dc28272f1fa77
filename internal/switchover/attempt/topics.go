package attempt

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// listTopics returns the topics of a cluster that a mirror selects.
func listTopics(ctx context.Context, cl *kgo.Client, m *switchover.Mirror) (kadm.TopicDetails, error) {
	p, _, err := ends.Topics(ctx, cl, func(string, bool) bool { return false })
	return selectedTopics(p, m), err
}

// selectedTopics returns the topics in p that a mirror selects. p must list all topics of a cluster.
func selectedTopics(p *ask.Snapshot, m *switchover.Mirror) kadm.TopicDetails {
	out := maps.Clone(p.Topics)
	maps.DeleteFunc(out, func(name string, t kadm.TopicDetail) bool {
		return t.IsInternal || !m.Topic(name) || ledger.IsDrillTopic(name)
	})
	return out
}

// syncTopicChanges makes the mirror apply the topic changes that clients made before the state FENCED, such as new or deleted topics. It
// sends no request if no topic has changed since the mirror last synchronised its topics.
func (a *switchFailover) syncTopicChanges(ctx context.Context) error {
	there := selectedTopics(a.finalEnds.Topics, a.m)
	names := a.s.View.Topics()
	if a.destTopics != nil && (a.st.Leader != "" || a.st.Peer) {
		// Include the destination's topics that are not in the ledger yet. Clients may have deleted such a topic on the source before this
		// mirror had discovered it.
		for name := range selectedTopics(a.destTopics, a.m) {
			names[name] = true
		}
	}
	for name := range there {
		names[name] = true
	}
	for name := range names {
		if a.idle[name] != nil {
			continue
		}
		c := deletenote.CopyOf(a.s.View, name)
		t, exists := there[name]

		// If the source has deleted a topic, or has new topics or partitions, the mirror must apply the change now, while the clients wait.
		// Otherwise the clients would find outdated topics on the destination.
		if a.changedOnSource(name, c, t, exists) || (exists && lacksPartitions(c, t)) {
			a.s.Control.SyncTopicsDuringFence(ctx, a.m.Mirror)
			break
		}
	}
	return ctx.Err()
}

// changedOnSource reports whether the source lacks a topic, or has the topic under a different id than the ledger has stored for the copy.
// c summarises the ledger's entries for the copy, and c.Records is 0 if there are none. t is the source's topic of that name, if it exists.
func (a *switchFailover) changedOnSource(name string, c deletenote.Copy, t kadm.TopicDetail, exists bool) bool {
	followsSource := c.Follows && c.Mirror == a.m.Mirror
	switch {
	case c.Records != 0 && !followsSource:
		return false // The copy has failed over, or belongs to another mirror.
	case !a.m.Topic(name) || ledger.IsDrillTopic(name):
		return false // The switch does not move this topic.
	case !exists && deletenote.IsHidden(a.s.View, name):
		return false // The mirror has already followed the topic's deletion.
	}

	// A different id shows that the topic is new, or was deleted and created again.
	return !exists || ledger.ID(t.ID) != c.Source
}

// lacksPartitions reports whether a copy has not begun, or has fewer partitions than the source's topic.
func lacksPartitions(c deletenote.Copy, t kadm.TopicDetail) bool {
	return !c.Begun || int(c.Records) < len(t.Partitions)
}

// findMirroredBack finds the source's topics that are only copies, mirrored from originals on the destination. A switch need not copy these
// topics, because the clients will find the originals.
//
// Lockstep shows such a copy under its original's topic id. But equal ids are no proof, because the copy keeps the id after a failover,
// when clients may have written to it. So findMirroredBack also checks in the source's ledger that the topic is still being mirrored.
func (a *switchFailover) findMirroredBack(ctx context.Context, all *ask.Snapshot) (map[string]bool, error) {
	there := selectedTopics(all, a.m)
	maps.DeleteFunc(there, func(topic string, _ kadm.TopicDetail) bool { return a.s.View.HasTopic(topic) || a.moving[topic] != nil })
	if len(there) == 0 {
		return nil, nil
	}
	here, err := listTopics(ctx, a.m.Destination, a.m)
	if err != nil {
		return nil, fmt.Errorf("the cluster that clients go to does not answer: %w", err)
	}
	mirroredBack := map[string]bool{}
	for topic, t := range there {
		// A copy has the same topic id as its original, and no more partitions than the original. The source's ledger is read only if both
		// are true, because clients wait during that read.
		sameID := !ledger.ID(t.ID).IsZero() && t.ID == here[topic].ID
		looksCopied := sameID && len(t.Partitions) <= len(here[topic].Partitions)
		mirroredBack[topic] = looksCopied && a.s.Copier().Echoes(ctx, a.m.Mirror, topic, all.Asked)
	}
	return mirroredBack, nil
}

// topicsDeletedOnSource returns the mirror's topics that the source has deleted, according to the ledger. A topic's value is true if the
// source has created the topic again. The function needs no topic ids, and also covers a topic whose copying has not begun. It must be
// called before the clients move, because afterwards the ledger no longer has this information.
func (s *switchLeader) topicsDeletedOnSource(mirror string) (again map[string]bool) {
	again = map[string]bool{}
	for _, f := range deletenote.All(s.View) {
		if !f.Recreated && deletenote.IsHidden(s.View, f.Topic) {
			continue // Clients find this topic on neither cluster.
		}
		if deletenote.Orphan(s.View, f.Topic) != nil && deletenote.CopyOf(s.View, f.Topic).Mirror == mirror {
			again[f.Topic] = f.Recreated
		}
	}
	return again
}

// undoneGates warns of changes that a switch back to the source may undo: topics that clients have created, deleted or enlarged on the
// destination. peer is true if a separate Lockstep installation mirrors the destination back into the source. That installation has its own
// gates for the topics that it mirrors.
func (s *switchLeader) undoneGates(ctx context.Context, m *switchover.Mirror, peer bool) (gates []switchover.Gate) {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	warn := func(topics []string, text, remedy string) {
		slices.Sort(topics)
		if len(topics) > 0 {
			gates = append(gates, switchover.Warn("changed topics", "topic "+switchover.FirstFew(topics)+text, remedy))
		}
	}
	there, err := listTopics(ctx, m.Source, m)
	var here kadm.TopicDetails
	if err == nil && !peer {
		here, err = listTopics(ctx, m.Destination, m)
	}
	if err != nil {
		return []switchover.Gate{switchover.NotKnown("changed topics", "whether both clusters have the same topics", err, "check again")}
	}
	var deleted, created, grown []string
	for _, f := range deletenote.All(s.View) {
		// Retired means that clients have deleted the topic on the destination after its failover. If the source still has the original
		// topic, the clients would find the topic again after a switch back.
		t, onSource := there[f.Topic]
		deletedOnlyHere := onSource && f.Cause == deletenote.Retired && f.Mirror == m.Mirror
		if deletedOnlyHere && ledger.ID(t.ID) == f.SourceID {
			deleted = append(deleted, f.Topic)
		}
	}
	for name := range there {
		// If the ledger has the topic but the destination's brokers don't, the topic was deleted and the mirror has yet to notice. This
		// test needs the destination's topic list, which was fetched above only if the parameter peer is false.
		_, listed := here[name]
		goneHere := !peer && !listed
		if goneHere && s.View.HasTopic(name) && !slices.Contains(deleted, name) {
			deleted = append(deleted, name)
		}
	}
	for name, t := range here {
		switch old, ok := there[name]; {
		case !ok:
			created = append(created, name)
		case len(t.Partitions) > len(old.Partitions) && s.View.HasTopic(name):
			grown = append(grown, name)
		}
	}
	warn(deleted, " was deleted here, but the source still has it with its old records", "if it must not come back, delete it there too")
	warn(created, " exists only here", "create it on the source if clients need it")
	warn(grown, " has fewer partitions on the source, so it can't be mirrored again", "add the partitions there")
	return gates
}
