package detach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// No request lowers the offsets of a log, so only a new topic gets the source's back. The mirror makes one when it finds
// its copy deleted. This file deletes a copy, if the source has all that it holds.

// Recopy is the result for one topic.
type Recopy struct {
	Topic   string `json:"topic"`
	Deleted bool   `json:"deleted"`
	// Obstacles keep the copy from being deleted. Each says what to do.
	Obstacles []string `json:"obstacles"`
	// Commands are those that the obstacles name.
	Commands problem.Commands `json:"commands,omitempty"`
}

// RecopyOptions holds the operator's decisions. Source is required.
type RecopyOptions struct {
	// Source returns a new client of a mirror's source. It may be called concurrently.
	Source       func(mirror string) (*kgo.Client, error)
	Check        bool // change nothing
	DiscardLocal bool // delete even what the source lacks
}

// Shifted reports whether a partition that is mirrored has lost the source's offsets at the brokers.
func (s *Session) Shifted(p *ledger.Partition) bool {
	return s.view.Fill(p.Topic, p.Partition).Shifted(p) && p.Record.State != epoch.StateStopped
}

// Recopy deletes the copies of some topics, so that they are mirrored again. It leaves a topic with an obstacle as it is.
func (s *Session) Recopy(ctx context.Context, o RecopyOptions, topics ...string) ([]*Recopy, error) {
	var groups map[string][]group
	if !o.DiscardLocal {
		var err error
		groups, err = s.groups(ctx, topics)
		if err != nil {
			return nil, err
		}
	}
	out := make([]*Recopy, len(topics))
	_ = inParallel(ctx, topics, func(ctx context.Context, i int, topic string) error {
		out[i] = &Recopy{Topic: topic, Obstacles: []string{}}
		if err := s.recopy(ctx, o, out[i], groups[topic]); err != nil {
			out[i].Obstacles = append(out[i].Obstacles, out[i].Commands.Sprintf("%v", err))
		}
		return nil
	})
	return out, context.Cause(ctx)
}

func (s *Session) recopy(ctx context.Context, o RecopyOptions, r *Recopy, groups []group) error {
	parts, err := s.mirrored(r.Topic)
	if err != nil {
		return err
	}
	cl, err := o.Source(parts[0].Record.Mirror)
	if err != nil {
		return err
	}
	defer cl.Close()
	if !o.DiscardLocal {
		hidden, errHidden := s.hiddenHere(ctx, r, parts)
		readers, errReaders := readersHere(ctx, kadm.NewClient(cl), r.Topic, groups)
		r.Obstacles = slices.Concat(r.Obstacles, hidden, readers)
		if errHidden != nil || errReaders != nil {
			return errors.Join(errHidden, errReaders)
		}
	}
	// Reading the logs can take long, so source and ledger are asked afterwards.
	starts, err := sourceStarts(ctx, cl, parts)
	if err != nil {
		return err
	}
	if !o.DiscardLocal {
		r.Obstacles = append(r.Obstacles, s.olderHere(ctx, r.Topic, starts)...)
	}
	if len(r.Obstacles) > 0 || o.Check {
		return nil
	}
	if err := (&log{s: s, PartitionState: parts[0].Record}).findLeader(ctx); err != nil {
		return err
	}
	if _, err := s.mirrored(r.Topic); err != nil {
		return err
	}
	err = s.writer.PutNotes(ctx, deletenote.AnnounceRecopy(parts[0].Record, time.Now()))
	if err != nil {
		return fmt.Errorf("note the recopy in the ledger: %w", err)
	}
	answer, err := s.adm.DeleteTopic(ctx, r.Topic)
	if answer.Err != nil { // without an answer, the copy may be gone all the same
		_ = s.writer.PutNotes(ctx, deletenote.CancelRecopy(r.Topic)) // otherwise the note expires
	}
	if err != nil {
		return fmt.Errorf("delete the copy, which needs Delete on the topic: %w", trial.Explained(err, answer.ErrMessage))
	}
	r.Deleted = true
	s.awaitNotice(ctx, r.Topic, parts[0].Record.TopicID)
	return nil
}

// awaitNotice waits until the ledger no longer vouches for a deleted copy, so that a status right after the command is
// true. Without a running instance nobody notices, but nobody gives a verdict either.
func (s *Session) awaitNotice(ctx context.Context, topic string, deleted ledger.ID) {
	ctx, cancel := context.WithTimeout(ctx, timing.Lease)
	defer cancel()
	for deletenote.CopyOf(s.view, topic).Here == deleted && !deletenote.Of(s.view, topic).CopyGone() {
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
}

// mirrored returns a topic's partitions. It fails unless all follow their source, and nobody is about to end that.
func (s *Session) mirrored(topic string) ([]*ledger.Partition, error) {
	parts := s.partitionsOf(topic)
	if !s.view.Fresh() || len(parts) == 0 {
		return nil, errors.New("the ledger has changed, or can't be read to its end: run the command again")
	}
	for _, p := range parts {
		if p.Record == nil {
			return nil, p.Err
		}
		r, c := p.Record, p.Command
		// A failover counts as soon as its command is in the ledger, even if the instance that mirrors the partition has not handled
		// it.
		stopping := r.Desired == epoch.StateStopped || (p.Pending() && c.Desired == epoch.StateStopped)
		switch {
		case stopping || r.State == epoch.StateStopped:
			return nil, errors.New("it is failed over, so the source may lack its records: fail back first")
		case r.State != epoch.StateMirroring || p.Log.Open() == nil:
			return nil, problem.Errorf("partition %d is in %s, and only MIRRORING shows that the source has its records: look at %s",
				p.Partition, r.State, problem.Run("describe --topic", topic))
		case s.view.ClientLocation(r.Mirror).Moving:
			return nil, problem.Errorf("a switch is not decided yet: look at %s", problem.Run("status"))
		}
	}
	return parts, nil
}

// sourceStarts returns where the source's logs begin. It fails unless they are the mirrored ones, and reach as far.
func sourceStarts(ctx context.Context, source *kgo.Client, parts []*ledger.Partition) (starts ask.Listed, _ error) {
	r := parts[0].Record
	var ends ask.Listed
	md, err := ask.Topics(ctx, source, r.Topic)
	err = cmp.Or(err, md.Topic(r.Topic).Err)
	if err == nil {
		starts, ends, err = ask.Bounds(ctx, source, logread.HighWatermark, r.Topic)
	}
	if err != nil {
		return starts, fmt.Errorf("the source doesn't show the topic, so the copy may be the only one: %w", err)
	}
	id := ledger.ID(md.Topic(r.Topic).ID)
	// The topic is not the mirrored one if the cluster is another one, or if the ledger knows the topic's id and that has changed.
	if md.Cluster != r.SourceCluster || (!r.SourceTopicID.IsZero() && id != r.SourceTopicID) {
		return starts, problem.Errorf("the source has another topic of that name, so the copy may be the only one: look at %s",
			problem.Run("status"))
	}
	for _, p := range parts {
		reached := p.Log.Open().VStart
		if cp := p.Checkpoint; cp != nil && cp.Lineage == p.Record.Lineage && cp.StateEpoch >= p.Record.CutAt {
			reached = max(reached, cp.V)
		}
		if end := ends.Of(p.Topic, p.Partition); end.Err != nil || end.Offset < reached {
			return starts, problem.Errorf("the source has lost the end of partition %d, so the copy may be the only one: look at %s",
				p.Partition, problem.Run("status"))
		}
	}
	return starts, nil
}

// startFollows is how long a mirror gets to follow the source's log start.
const startFollows = 10 * time.Second

// olderHere objects if the copy shows records that the source has deleted.
func (s *Session) olderHere(ctx context.Context, topic string, starts ask.Listed) []string {
	ctx, cancel := context.WithTimeout(ctx, startFollows)
	defer cancel()
	for {
		parts := s.partitionsOf(topic)
		i := slices.IndexFunc(parts, func(p *ledger.Partition) bool {
			return p.Record != nil && p.Log.Open() != nil && max(p.Log.Start, p.Log.Spans[0].VStart) < starts.Of(topic, p.Partition).Offset
		})
		if i < 0 {
			return nil
		}
		n := parts[i].Partition
		if !backoff.Sleep(ctx, 100*time.Millisecond) {
			return []string{
				fmt.Sprintf("only the copy still has the records of partition %d below offset %d: save them, and add --discard-local",
					n, starts.Of(topic, n).Offset),
			}
		}
	}
}

// hiddenHere objects to hidden records that the source has never had, or has lost.
func (s *Session) hiddenHere(ctx context.Context, r *Recopy, parts []*ledger.Partition) ([]string, error) {
	topic := parts[0].Topic
	counts := make([]int64, len(parts))
	s.say("%s: reading the log", topic)
	err := inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) error {
		l := &log{s: s, PartitionState: p.Record}
		err := retry(ctx, func() error {
			if err := l.findLeader(ctx); err != nil {
				return err
			}
			return errors.Join(l.listOffset(ctx, logread.Start, &l.start), l.listOffset(ctx, logread.HighWatermark, &l.end))
		})
		if err != nil {
			return fmt.Errorf("%s: %w", l, err)
		}
		// The mirror goes on, and only a record that is newer than the end knows all epochs below that.
		if now := s.view.Partition(topic, p.Partition); now != nil && now.Record != nil && now.Log.Open() != nil {
			l.PartitionState = now.Record
		}
		return l.each(ctx, l.end, false, func(b batch) error {
			if !b.live() && !b.IsControl() && l.hiddenKind(b) == Cut {
				counts[i] += int64(b.NumRecords())
			}
			return nil
		})
	})
	var all int64
	for _, n := range counts {
		all += n
	}
	if all == 0 {
		return nil, err
	}
	return []string{r.Commands.Sprintf("only the copy has %s, cut or written past Lockstep: save what was cut with %s "+
		"and the rest at the brokers, then add --discard-local",
		plural.Of(all, "hidden record"), problem.Run("diverged export --topic", topic))}, err
}

// readersHere objects to groups whose offsets would not come back, because they read the copy and not the source.
func readersHere(ctx context.Context, source *kadm.Client, topic string, groups []group) (obstacles []string, _ error) {
	for _, g := range groups {
		there, err := hasOffsets(ctx, source, g, topic)
		if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
			return obstacles, fmt.Errorf("read the source's offsets of group %s: %w", problem.Quoted(g.Group), err)
		}
		// The mirror brings back only offsets that the source has. So a group would lose its position if it has members that read the
		// copy, or if the source has no offsets of it for the topic.
		hasMembers := g.State != "Empty" && g.State != "Dead"
		if hasMembers || !there {
			obstacles = append(obstacles,
				fmt.Sprintf("group %s reads the copy, and would lose its offsets: note them, and add --discard-local",
					problem.Quoted(g.Group)))
		}
	}
	return obstacles, nil
}

// hasOffsets reports whether a cluster has a group of the same name and kind that reads a topic.
func hasOffsets(ctx context.Context, adm *kadm.Client, g group, topic string) (bool, error) {
	if g.share() {
		described, err := adm.DescribeShareGroupOffsets(ctx, g.Group)
		return len(described[g.Group].Offsets[topic]) > 0, errors.Join(err, described.Error())
	}
	offsets, err := adm.FetchOffsets(ctx, g.Group)
	return len(offsets[topic]) > 0, err
}
