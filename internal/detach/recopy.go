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
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// A copy's records can end up at higher offsets on the destination's brokers than on the source. No Kafka request can lower a log's
// offsets, so the only cure is a new topic. The mirror creates the topic again when it finds the copy deleted. This file deletes a copy,
// after checking that the source has everything that the copy has.

// Recopy is the result of `lockstep recopy` for one topic. It says whether the topic's copy was deleted so that it is mirrored again, or
// what prevented the deletion.
type Recopy struct {
	Topic   string `json:"topic"`
	Deleted bool   `json:"deleted"`
	// Obstacles are the problems that prevent the deletion of the copy. Each message says what the operator should do.
	Obstacles []string `json:"obstacles"`
	// Commands are the commands that the messages in Obstacles suggest.
	Commands problem.Commands `json:"commands,omitempty"`
}

// RecopyOptions configures `lockstep recopy`, which deletes a topic's copy so that it is mirrored again. Source is required.
type RecopyOptions struct {
	// Source returns a new client of a mirror's source. It may be called concurrently.
	Source       func(mirror string) (*kgo.Client, error)
	Check        bool // only report the obstacles, and change nothing
	DiscardLocal bool // delete the copy even if it has records or offsets that the source lacks
}

// Shifted reports whether a partition's records have higher offsets at the destination's brokers than on the source, despite the fill. It
// returns false for a STOPPED partition.
func (s *Session) Shifted(p *ledger.Partition) bool {
	return s.view.Fill(p.Topic, p.Partition).Shifted(p) && p.Record.State != epoch.StateStopped
}

// Recopy deletes the copies of the topics, so that they are mirrored again. If a check fails for a topic, Recopy keeps that copy, and gives
// the reason in the topic's result.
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
	parts, err := s.mirroringPartitions(r.Topic)
	if err != nil {
		return err
	}
	cl, err := o.Source(parts[0].Record.Mirror)
	if err != nil {
		return err
	}
	defer cl.Close()
	if !o.DiscardLocal {
		hidden, errHidden := s.checkDivergedRecords(ctx, r, parts)
		readers, errReaders := checkCopyReaders(ctx, kadm.NewClient(cl), r.Topic, groups)
		r.Obstacles = slices.Concat(r.Obstacles, hidden, readers)
		if errHidden != nil || errReaders != nil {
			return errors.Join(errHidden, errReaders)
		}
	}
	// Check only now that the source still has the copy's records, and that no failover has begun. Reading the logs above can take long, so
	// an earlier check could be outdated.
	starts, err := sourceStarts(ctx, cl, parts)
	if err != nil {
		return err
	}
	if !o.DiscardLocal {
		r.Obstacles = append(r.Obstacles, s.checkOlderRecords(ctx, r.Topic, starts)...)
	}
	if len(r.Obstacles) > 0 || o.Check {
		return nil
	}
	if err := (&log{s: s, PartitionState: parts[0].Record}).findLeader(ctx); err != nil {
		return err
	}
	if _, err := s.mirroringPartitions(r.Topic); err != nil {
		return err
	}
	err = s.writer.PutNotes(ctx, deletenote.AnnounceRecopy(parts[0].Record, time.Now()))
	if err != nil {
		return fmt.Errorf("note the recopy in the ledger: %w", err)
	}
	resp, err := s.adm.DeleteTopic(ctx, r.Topic)
	if resp.Err != nil {
		// Cancel the recopy only if the broker has refused the deletion. Without a response, the copy may have been deleted.
		_ = s.writer.PutNotes(ctx, deletenote.CancelRecopy(r.Topic)) // if this write fails, the ledger note expires by itself
	}
	if err != nil {
		return fmt.Errorf("delete the copy, which needs Delete on the topic: %w", brokerprobe.WithBrokerMessage(err, resp.ErrMessage))
	}
	r.Deleted = true
	s.awaitDeletionNoticed(ctx, r.Topic, parts[0].Record.TopicID)
	return nil
}

// awaitDeletionNoticed waits until the ledger shows that the copy is deleted, so that `lockstep status` is correct right after the command.
// If no instance is running, the wait times out. That is harmless, because `lockstep status` then gives no verdict.
func (s *Session) awaitDeletionNoticed(ctx context.Context, topic string, deleted ledger.ID) {
	ctx, cancel := context.WithTimeout(ctx, timing.Lease)
	defer cancel()
	for deletenote.CopyOf(s.view, topic).Here == deleted && !deletenote.Of(s.view, topic).CopyGone() {
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
}

// mirroringPartitions returns a topic's partitions. It fails if a partition is not MIRRORING, or if a failover or a switch is under way.
func (s *Session) mirroringPartitions(topic string) ([]*ledger.Partition, error) {
	parts := s.partitionsOf(topic)
	if !s.view.Fresh() || len(parts) == 0 {
		return nil, errors.New("the ledger has changed, or can't be read to its end: run the command again")
	}
	for _, p := range parts {
		if p.Record == nil {
			return nil, p.Err
		}
		r, c := p.Record, p.Command
		// A failover counts as soon as its command is in the ledger, even if the instance that mirrors the partition has not handled the
		// command.
		failingOver := r.Desired == epoch.StateStopped || (p.Pending() && c.Desired == epoch.StateStopped)
		switch {
		case failingOver || r.State == epoch.StateStopped:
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

// sourceStarts returns the log start offsets of a topic on the source. It fails if the source now has a different topic of that name, or if
// a source partition ends before its copy.
func sourceStarts(ctx context.Context, source *kgo.Client, parts []*ledger.Partition) (starts ask.ListedOffsets, _ error) {
	r := parts[0].Record
	var ends ask.ListedOffsets
	md, err := ask.Topics(ctx, source, r.Topic)
	err = cmp.Or(err, md.Topic(r.Topic).Err)
	if err == nil {
		starts, ends, err = ask.Bounds(ctx, source, logread.HighWatermark, r.Topic)
	}
	if err != nil {
		return starts, fmt.Errorf("the source doesn't show the topic, so the copy may be the only one: %w", err)
	}
	id := ledger.ID(md.Topic(r.Topic).ID)
	// If the cluster id or the topic id differs from the id in the ledger, this is a different topic. The ledger may lack the topic id.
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

// logStartWait is how long a recopy waits for the mirror to advance the copy's log start offset to the source's.
const logStartWait = 10 * time.Second

// checkOlderRecords returns a message that refuses the recopy if the copy still shows records that the source has deleted.
func (s *Session) checkOlderRecords(ctx context.Context, topic string, starts ask.ListedOffsets) []string {
	ctx, cancel := context.WithTimeout(ctx, logStartWait)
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

// checkDivergedRecords returns an obstacle if the copy has hidden records that the source has never had, or has lost.
func (s *Session) checkDivergedRecords(ctx context.Context, r *Recopy, parts []*ledger.Partition) ([]string, error) {
	topic := parts[0].Topic
	counts := make([]int64, len(parts))
	s.reportProgress("%s: reading the log", topic)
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
		// Read the partition's state from the ledger again, because the mirror is still running. The state that was read earlier may lack
		// the leader epochs of the batches that have been mirrored since.
		if now := s.view.Partition(topic, p.Partition); now != nil && now.Record != nil && now.Log.Open() != nil {
			l.PartitionState = now.Record
		}
		return l.each(ctx, l.end, false, func(b batch) error {
			if !b.visible() && !b.IsControl() && l.hiddenKind(b) == Diverged {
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
	return []string{r.Commands.Sprintf("only the copy has %s, truncated or written past Lockstep: save the truncated ones with %s "+
		"and the rest at the brokers, then add --discard-local",
		plural.Of(all, "hidden record"), problem.Run("diverged export --topic", topic))}, err
}

// checkCopyReaders returns a message that refuses the recopy for each group that consumes the copy instead of the source. Deleting the copy
// also deletes such a group's offsets, and the mirror would not restore them.
func checkCopyReaders(ctx context.Context, source *kadm.Client, topic string, groups []group) (obstacles []string, _ error) {
	for _, g := range groups {
		onSource, err := hasOffsets(ctx, source, g, topic)
		if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
			return obstacles, fmt.Errorf("read the source's offsets of group %s: %w", problem.Quoted(g.Group), err)
		}
		// Deleting the copy deletes the group's offsets, and the mirror restores only the offsets that the source has. The group would lose
		// its position in two cases. It has members on the destination, which commit there and not on the source. Or it has no offsets for
		// the topic on the source.
		hasMembers := g.State != "Empty" && g.State != "Dead"
		if hasMembers || !onSource {
			obstacles = append(obstacles,
				fmt.Sprintf("group %s reads the copy, and would lose its offsets: note them, and add --discard-local",
					problem.Quoted(g.Group)))
		}
	}
	return obstacles, nil
}

// hasOffsets reports whether adm's cluster has offsets in the topic for a group with the same name and type as g.
func hasOffsets(ctx context.Context, adm *kadm.Client, g group, topic string) (bool, error) {
	if g.isShareGroup() {
		described, err := adm.DescribeShareGroupOffsets(ctx, g.Group)
		return len(described[g.Group].Offsets[topic]) > 0, errors.Join(err, described.Error())
	}
	offsets, err := adm.FetchOffsets(ctx, g.Group)
	return len(offsets[topic]) > 0, err
}
