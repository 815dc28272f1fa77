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
	return selected(p, m), err
}

// selected is listTopics for a picture of all topics.
func selected(p *ask.Picture, m *switchover.Mirror) kadm.TopicDetails {
	out := maps.Clone(p.Topics)
	maps.DeleteFunc(out, func(name string, t kadm.TopicDetail) bool {
		return t.IsInternal || !m.Topic(name) || ledger.IsDrillTopic(name)
	})
	return out
}

// carryTopics has the mirror follow what clients have done to topics before the fence. It asks nobody if they have done
// nothing since the last sync.
func (a *arrival) carryTopics(ctx context.Context) error {
	there := selected(a.still.Topics, a.m)
	names := a.s.View.Topics()
	if a.here != nil && (a.st.Leader != "" || a.st.Peer) { // the clients may have deleted a topic before the way back took it over
		for name := range selected(a.here, a.m) {
			names[name] = true
		}
	}
	for name := range there {
		names[name] = true
	}
	for name := range names {
		if a.quiet[name] != nil {
			continue
		}
		c := deletenote.CopyOf(a.s.View, name)
		t, exists := there[name]

		// If the source has deleted a topic, or has new topics or partitions, the mirror must look at it now, while clients wait. Otherwise
		// they would find outdated topics here.
		if a.changedOnSource(name, c, t, exists) || (exists && lacksPartitions(c, t)) {
			a.s.Control.LookAtFence(ctx, a.m.Mirror)
			break
		}
	}
	return ctx.Err()
}

// changedOnSource reports whether the source lacks a topic, or has it under another id than its copy knows. c sums up the ledger's entries
// for that copy, and c.Records is 0 if there are none. t is the source's topic of that name, if one exists.
func (a *arrival) changedOnSource(name string, c deletenote.Copy, t kadm.TopicDetail, exists bool) bool {
	followsSource := c.Follows && c.Mirror == a.m.Mirror
	switch {
	case c.Records != 0 && !followsSource:
		return false // The copy has failed over, or is another mirror's.
	case !a.m.Topic(name) || ledger.IsDrillTopic(name):
		return false // The switch does not move this topic.
	}

	// Another id shows that the topic is new, or was deleted and created again.
	return !exists || ledger.ID(t.ID) != c.Source
}

// lacksPartitions reports whether a copy has not begun, or has fewer partitions than the source's topic.
func lacksPartitions(c deletenote.Copy, t kadm.TopicDetail) bool {
	return !c.Begun || int(c.Records) < len(t.Partitions)
}

// echoes finds the source's copies of this cluster's own topics, of which clients will find the originals here. A Lockstep in front
// of the source shows such a copy under the original's id. It does the same with one that has failed over and has the clients'
// records, so only its ledger tells them apart.
func (a *arrival) echoes(ctx context.Context, all *ask.Picture) (map[string]bool, error) {
	there := selected(all, a.m)
	maps.DeleteFunc(there, func(topic string, _ kadm.TopicDetail) bool { return a.s.View.HasTopic(topic) || a.moving[topic] != nil })
	if len(there) == 0 {
		return nil, nil
	}
	here, err := listTopics(ctx, a.m.Destination, a.m)
	if err != nil {
		return nil, fmt.Errorf("the cluster that clients go to does not answer: %w", err)
	}
	echoes := map[string]bool{}
	for topic, t := range there {
		// A copy shows its original's id, and has no more partitions. Only then is the source's ledger read, which makes clients wait.
		sameID := !ledger.ID(t.ID).IsZero() && t.ID == here[topic].ID
		looksCopied := sameID && len(t.Partitions) <= len(here[topic].Partitions)
		echoes[topic] = looksCopied && a.s.Copier().Echoes(ctx, a.m.Mirror, topic, all.Asked)
	}
	return echoes, nil
}

// orphans returns a mirror's topics that the source has deleted, by the ledger, and whether each was created again. That needs no topic
// ids, and covers a copy that has not begun. After the decision the ledger can't tell any more.
func (s *leader) orphans(mirror string) (again map[string]bool) {
	again = map[string]bool{}
	for _, f := range deletenote.All(s.View) {
		if deletenote.Orphan(s.View, f.Topic) != nil && deletenote.CopyOf(s.View, f.Topic).Mirror == mirror {
			again[f.Topic] = f.Recreated
		}
	}
	return again
}

// undoneGates names what clients have done to topics here that a switch back to the source may undo. peer says that a second Lockstep runs
// in front of the source, whose own gates cover the topics that it has mirrored.
func (s *leader) undoneGates(ctx context.Context, m *switchover.Mirror, peer bool) (gates []switchover.Gate) {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	warn := func(topics []string, text, remedy string) {
		slices.Sort(topics)
		if len(topics) > 0 {
			gates = append(gates, switchover.Warn("changed topics", "topic "+switchover.Some(topics)+text, remedy))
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
		// Retired means that clients have deleted the topic here after its failover. If the source still has the very topic from which it
		// was copied, they would find it again after a switch back.
		t, onSource := there[f.Topic]
		deletedOnlyHere := onSource && f.Cause == deletenote.Retired && f.Mirror == m.Mirror
		if deletedOnlyHere && ledger.ID(t.ID) == f.SourceID {
			deleted = append(deleted, f.Topic)
		}
	}
	for name := range there {
		// The ledger still has the topic but the brokers here don't, so it was deleted and the mirror has yet to notice. With a peer, the
		// topics here were not listed, so their absence says nothing.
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
