package mirror

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// [topics.Next] decides what happens to a topic. This file gathers its facts, and four others act on its answers:
//
//   - topic_sync.go for the topics that the source lists,
//   - topic_deleted.go for those that the source has deleted,
//   - topic_original.go for those that it has deleted before the way back could take them over,
//   - topic_here.go for all that needs no source.

// life is what the ledger says about a topic.
type life struct {
	fate.Copy
	note  *fate.Fate // may be nil
	stage topics.Ledger
}

func (m *Manager) lifeOf(topic string) life {
	view := m.opts.View
	l := life{Copy: fate.CopyOf(view, topic)}
	l.note = fate.Of(view, topic) // after the records, because it is written before they are removed
	switch f := l.note; {
	case f.Over() && (f.Step == fate.Ending || !l.Here.IsZero() && l.Here == f.Here):
		l.stage = topics.Ending
	case f.About(l.Copy) && f.Step == fate.Dropping:
		l.stage = topics.Dropping
	case l.Begun && !l.Follows:
		l.stage = topics.Own
	case l.Begun && l.Stopped:
		l.stage = topics.Held
	case l.Begun:
		l.stage = topics.Following
	case l.Records > 0:
		l.stage = topics.Announced
	case f.Barred(view):
		l.stage = topics.Retired
	case f != nil:
		l.stage = topics.Ended
	}
	return l
}

// compare says what a cluster's topic is to the one with the given id and number of partitions. t may be nil. Where
// either id is missing, the name has to do.
func compare(t *TopicMeta, id ledger.ID, partitions int32) topics.Side {
	switch {
	case t == nil:
		return topics.Absent
	case !t.ID.IsZero() && !id.IsZero() && t.ID != id:
		return topics.Other
	case len(t.Partitions) > int(partitions):
		return topics.Grown
	}
	return topics.Same
}

// witnesses holds what each broker of a cluster has said about some topics. A broker that didn't answer has nil.
type witnesses []*Cluster

// witnessWait bounds the questions to all brokers.
const witnessWait = 5 * time.Second

// askAll asks every broker, because a single one may not have heard of a topic yet.
func askAll(ctx context.Context, cl *kgo.Client, names []string) witnesses {
	ctx, cancel := context.WithTimeout(ctx, witnessWait)
	defer cancel()
	first, err := topicadmin.Metadata(ctx, cl, names)
	if err != nil {
		return nil
	}
	w := make(witnesses, len(first.Brokers))
	var asking sync.WaitGroup
	for i, b := range first.Brokers {
		asking.Go(func() {
			req := kmsg.NewPtrMetadataRequest()
			for _, name := range names {
				req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
			}
			resp, err := req.RequestWith(ctx, cl.Broker(int(b.NodeID)))
			if err == nil && resp.ErrorCode == 0 && len(resp.Topics) == len(names) {
				w[i] = clusterOf(resp)
			}
		})
	}
	asking.Wait()
	return w
}

// of is [compare] for a whole cluster, and returns the number of partitions too. One broker proves that the topic is
// there, but only all of them prove that it is gone.
func (w witnesses) of(topic string, id ledger.ID, partitions int32) (topics.Side, int32) {
	var found *TopicMeta
	side, sure := topics.Absent, len(w) > 0
	for _, c := range w {
		if !c.sure(topic) {
			sure = false
			continue
		}
		switch t := c.Topics[topic]; compare(t, id, partitions) {
		case topics.Absent:
		case topics.Other:
			side = topics.Other
		default:
			if found == nil || len(t.Partitions) > len(found.Partitions) {
				found = t
			}
		}
	}
	switch {
	case found != nil:
		return compare(found, id, partitions), int32(len(found.Partitions))
	case !sure:
		return topics.Unknown, 0
	}
	return side, 0
}

// renote replaces the note that l was made from by next, or removes it if next is nil. It does nothing if the note has
// changed meanwhile, because the decision may then be out of date.
func (m *Manager) renote(ctx context.Context, l life, next *fate.Fate) error {
	turn := &m.lives.noting[fate.Home(l.Topic)]
	turn.Lock()
	defer turn.Unlock()
	switch now := fate.Of(m.opts.View, l.Topic); {
	case (now == nil) != (l.note == nil), now != nil && *now != *l.note:
		return nil
	case next == nil:
		return fate.Clear(ctx, m.opts.Writer, l.Topic)
	}
	return next.Put(ctx, m.opts.Writer)
}

// noteEnd notes that the records of a topic describe nothing any more.
func (m *Manager) noteEnd(ctx context.Context, l life) error {
	f := l.Fate(fate.Ending)
	f.Epoch = l.Epoch
	switch {
	case l.stage == topics.Own:
		f.Cause, f.Switched = fate.Retired, m.opts.View.Switch(l.Mirror).Side == epoch.SideDestination
		m.log.Info("a failed-over topic was deleted, so its name is free for an ordinary topic", "topic", l.Topic)
	case l.stage == topics.Announced || l.note.About(l.Copy):
		f.Cause = fate.Dropped
		m.log.Info("a topic that the source has deleted is gone here too", "topic", l.Topic)
	default:
		f.Cause = fate.Lost
		m.log.Error("a mirrored topic was deleted on the destination, and is copied again if the source still has it", "topic", l.Topic)
	}
	return m.renote(ctx, l, &f)
}

// leaving reports whether a topic's partitions must not run, because their records are being removed.
func (m *Manager) leaving(topic string) bool {
	f := fate.Of(m.opts.View, topic)
	return m.discarded(topic) || f != nil && f.Step == fate.Ending
}

// outlived reports whether a sync's picture of a topic is of an earlier topic than the one that r is about.
func (m *Manager) outlived(t *topicSync, r *ledger.Record) bool {
	if r == nil || !r.TopicID.IsZero() || len(r.Log.Spans) > 0 {
		return false
	}
	f := fate.Of(m.opts.View, r.Topic)
	return f.Over() && (!f.Here.IsZero() && f.Here == ledger.ID(t.dest.id) || r.SourceTopicID != ledger.ID(t.source.ID))
}

// firstBump returns the bump with which a topic's copy begins. A second copy keeps the id that clients know, and they
// ignore metadata with a lower leader epoch than they have seen under that id.
func (m *Manager) firstBump(t *topicSync) int32 {
	if f := fate.Of(m.opts.View, t.source.Topic); f.Over() && f.Source == ledger.ID(t.source.ID) {
		return f.Epoch + 1
	}
	return 0
}
