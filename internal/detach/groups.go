package detach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Move is the translation of one group's offsets in one topic.
type Move = ledger.GroupTranslation

// Offset is a group's offset in one partition, through Lockstep and at the brokers.
type Offset = ledger.TranslatedOffset

// group is a group that has offsets in a topic now.
type group struct {
	kadm.ListedGroup
	offsets map[int32]kadm.Offset // empty for a share group, whose offsets are the brokers' anyway
	starts  map[int32]kadm.Offset // those of a share group, where it has records left to read
}

func (g group) share() bool { return strings.EqualFold(g.GroupType, "share") }

func (g group) active() bool { return !g.share() && g.State != "Empty" && g.State != "Dead" }

// seesAllGroups fails unless the user may describe the cluster. Without that right, brokers silently list only some
// groups (KafkaApis.handleListGroupsRequest).
func (s *Session) seesAllGroups(ctx context.Context) error {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeClusterAuthorizedOperations = true
	resp, err := req.RequestWith(ctx, s.cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err == nil && resp.ClusterAuthorizedOperations&(1<<kmsg.ACLOperationDescribe) == 0 {
		return errors.New("the brokers may hide groups from Lockstep's user: grant it Describe on the destination cluster")
	}
	return err
}

// groups returns each topic's groups in order, except those that the operator has told it to skip.
func (s *Session) groups(ctx context.Context, topics []string) (map[string][]group, error) {
	out := map[string][]group{}
	if len(topics) == 0 {
		return out, nil
	}
	var listed kadm.ListedGroups
	err := s.seesAllGroups(ctx)
	if err == nil {
		listed, err = s.adm.ListGroups(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("list the destination's groups: %w", err)
	}
	for _, name := range s.o.SkipGroups {
		delete(listed, name)
	}
	sorted := listed.Sorted()
	found := make([]kadm.Offsets, len(listed))
	err = inParallel(ctx, sorted, func(ctx context.Context, i int, g kadm.ListedGroup) (err error) {
		found[i], err = s.offsetsOf(ctx, group{ListedGroup: g}, topics...)
		return err
	})
	for i, g := range sorted {
		for topic, offsets := range found[i] {
			of := group{ListedGroup: g, offsets: offsets}
			if of.share() {
				of.offsets = nil
				of.starts = offsets
			}
			out[topic] = append(out[topic], of)
		}
	}
	return out, err
}

// offsetsOf returns a group's offsets in the given topics. Of a share group it returns all topics, with the
// partitions in which it is not done.
func (s *Session) offsetsOf(ctx context.Context, g group, topics ...string) (out kadm.Offsets, err error) {
	err = retry(ctx, func() error {
		out = kadm.Offsets{}
		if !g.share() {
			return s.fetchOffsets(ctx, g.Group, topics, &out)
		}
		all, err := s.adm.DescribeShareGroupOffsets(ctx, g.Group)
		for topic := range all[g.Group].Offsets {
			out[topic] = nil
		}
		all[g.Group].Offsets.Each(func(o kadm.ShareOffset) {
			if o.StartOffset >= 0 && o.Lag != 0 {
				out.AddOffset(o.Topic, o.Partition, o.StartOffset, -1)
			}
		})
		return errors.Join(err, all.Error())
	})
	switch {
	case err == nil, errors.Is(err, kerr.GroupIDNotFound):
		return out, nil
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		err = fmt.Errorf("grant Describe and Read on it, or name it in --skip-group if it reads other topics: %w", err)
	}
	return nil, fmt.Errorf("read the offsets of group %s: %w", problem.Quoted(g.Group), err)
}

// offsetError concerns a group's offset in one topic, and none of the other topics.
type offsetError struct {
	topic     string
	partition int32
	err       error
}

func (e *offsetError) Error() string {
	return fmt.Sprintf("%s: %v", partkey.Of(e.topic, e.partition), e.err)
}
func (e *offsetError) Unwrap() error { return e.err }

// fetchOffsets fails while an open transaction may still commit an old offset. It names each partition, because a
// request for all of them leaves out those whose first commit is pending.
func (s *Session) fetchOffsets(ctx context.Context, name string, topics []string, into *kadm.Offsets) error {
	asked := kmsg.OffsetFetchRequestGroup{Group: name, MemberEpoch: -1}
	for _, topic := range topics {
		t := kmsg.OffsetFetchRequestGroupTopic{Topic: topic, TopicID: s.view.TopicIDs(topic).Own}
		s.view.EachOf(topic, func(p *ledger.Partition) { t.Partitions = append(t.Partitions, p.Partition) })
		asked.Topics = append(asked.Topics, t)
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	req.RequireStable = true
	req.Groups = []kmsg.OffsetFetchRequestGroup{asked}
	resp, err := req.RequestWith(ctx, s.cl)
	if err != nil {
		return err
	}
	if len(resp.Groups) != 1 {
		return kerr.CoordinatorNotAvailable
	}
	for _, t := range resp.Groups[0].Topics {
		if t.Topic == "" {
			t.Topic, _ = s.view.TopicByID(t.TopicID)
		}
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return &offsetError{t.Topic, p.Partition, err}
			}
			if p.Offset >= 0 {
				into.Add(kadm.Offset{
					Topic:       t.Topic,
					Partition:   p.Partition,
					At:          p.Offset,
					LeaderEpoch: p.LeaderEpoch,
					Metadata:    *cmp.Or(p.Metadata, new("")),
				})
			}
		}
	}
	return kerr.ErrorForCode(resp.Groups[0].ErrorCode)
}

// moves returns the moves that are stored for a topic.
func (s *Session) moves(topic string) ([]Move, error) {
	out := []Move{}
	prefix := s.view.GroupTranslationID(topic, "")
	for _, n := range ledger.GroupTranslationNote.All(s.view) {
		if strings.HasPrefix(n.ID, prefix) {
			m, err := ledger.GroupTranslationNote.Read(n)
			if err != nil {
				return nil, err
			}
			out = append(out, *m)
		}
	}
	return out, nil
}

// storeMoves writes moves to the ledger, or deletes them there unless keep is set.
func (s *Session) storeMoves(ctx context.Context, topic string, moves []Move, keep bool) error {
	return inParallel(ctx, moves, func(ctx context.Context, _ int, m Move) error {
		n := ledger.GroupTranslationNote.New(s.view.GroupTranslationID(topic, m.Group), m)
		if !keep {
			n = n.Tombstone()
		}
		return s.putNote(ctx, topic, n)
	})
}

// commit gives a group the new offsets of its move, or the old ones, and reads them back. It keeps each commit's
// metadata, in which Kafka Streams stores its time.
//
// A new offset gets no leader epoch. The old epoch is above the brokers', and a consumer would wait for it for ever.
func (s *Session) commit(ctx context.Context, topic string, m Move, back bool) error {
	g := group{ListedGroup: kadm.ListedGroup{Group: m.Group}}
	return retry(ctx, func() error {
		offsets, err := s.offsetsOf(ctx, g, topic)
		if err != nil {
			return err
		}
		var due kadm.Offsets
		for _, o := range m.Offsets {
			now, ok := offsets[topic][o.Partition]
			want := now
			want.At = o.New
			want.LeaderEpoch = -1
			if back {
				want.At = o.Old
				want.LeaderEpoch = o.OldEpoch
			}
			switch {
			case !ok, now == want: // an offset that has expired or was deleted stays so
			case now.At == o.Old, now.At == o.New:
				due.Add(want)
			default:
				return fmt.Errorf("group %s has committed %d in %s-%d meanwhile, which is neither its old offset %d nor its new one, %d: "+
					"set it to one of them at the brokers, or name it in --skip-group to leave it as it is",
					problem.Quoted(m.Group), now.At, topic, o.Partition, o.Old, o.New)
			}
		}
		if len(due) == 0 {
			return nil
		}
		if err := s.inCharge(ctx, topic); err != nil {
			return err
		}
		if err := s.adm.CommitAllOffsets(ctx, m.Group, due); err != nil {
			return fmt.Errorf("commit for group %s, which needs Read on it and must have no members: %w", problem.Quoted(m.Group), err)
		}
		return passingError{fmt.Errorf("group %s doesn't keep its offsets: stop its consumers", problem.Quoted(m.Group))}
	})
}

func (s *Session) commitAll(ctx context.Context, topic string, moves []Move, back bool) error {
	return inParallel(ctx, moves, func(ctx context.Context, _ int, m Move) error {
		if slices.Contains(s.o.SkipGroups, m.Group) {
			return nil
		}
		s.say("%s: committing for group %s", topic, problem.Quoted(m.Group))
		return s.commit(ctx, topic, m, back)
	})
}
