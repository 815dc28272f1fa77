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

// Translation is the list of one consumer group's committed offsets in one topic, before and after a detach. It is stored in the ledger, so
// that the detach can be resumed or undone.
type Translation = ledger.GroupTranslation

// Offset is a group's committed position in one partition, in two numberings: the offset that the group has through Lockstep, and the
// matching offset at the brokers.
type Offset = ledger.TranslatedOffset

// group is a consumer group or share group on the destination, with its current offsets in one topic. A detach uses it to find the offsets
// that must be translated.
type group struct {
	kadm.ListedGroup
	offsets map[int32]kadm.Offset // committed offsets; empty for a share group, which already uses the brokers' offsets
	starts  map[int32]kadm.Offset // a share group's start offsets, for the partitions in which it has records left to read
}

func (g group) isShareGroup() bool { return strings.EqualFold(g.GroupType, "share") }

func (g group) hasMembers() bool { return !g.isShareGroup() && g.State != "Empty" && g.State != "Dead" }

// checkGroupsListable fails unless Lockstep's user has Describe on the cluster. Without that right, brokers silently list only some groups
// (KafkaApis.handleListGroupsRequest).
func (s *Session) checkGroupsListable(ctx context.Context) error {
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

// groups returns, for each topic, the groups that have offsets in it, sorted by name. It leaves out Options.SkipGroups.
func (s *Session) groups(ctx context.Context, topics []string) (map[string][]group, error) {
	out := map[string][]group{}
	if len(topics) == 0 {
		return out, nil
	}
	var listed kadm.ListedGroups
	err := s.checkGroupsListable(ctx)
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
			if of.isShareGroup() {
				of.offsets = nil
				of.starts = offsets
			}
			out[topic] = append(out[topic], of)
		}
	}
	return out, err
}

// offsetsOf returns a group's committed offsets in the given topics. For a share group, it returns all of the group's topics, with the
// start offsets of the partitions that have records left to read.
func (s *Session) offsetsOf(ctx context.Context, g group, topics ...string) (out kadm.Offsets, err error) {
	err = retry(ctx, func() error {
		out = kadm.Offsets{}
		if !g.isShareGroup() {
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

// offsetError is the error for one partition in an OffsetFetch response. It names the topic, so that the detach can continue with the other
// topics.
type offsetError struct {
	topic     string
	partition int32
	err       error
}

func (e *offsetError) Error() string {
	return fmt.Sprintf("%s: %v", partkey.Of(e.topic, e.partition), e.err)
}
func (e *offsetError) Unwrap() error { return e.err }

// fetchOffsets reads a group's committed offsets. It fails while an open transaction has a pending offset commit, because the detach would
// not convert that offset to the brokers' numbering. The request lists each partition, because a request for all partitions would leave out
// a partition whose first commit is pending.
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

// translations returns the groups' committed offsets that a detach of the topic has stored in the ledger. Each offset is given twice: as
// the group had it through Lockstep, and in the brokers' numbering.
func (s *Session) translations(topic string) ([]Translation, error) {
	out := []Translation{}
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

// storeTranslations writes the groups' old and new offsets to the ledger if keep is set. Otherwise it deletes them from the ledger.
func (s *Session) storeTranslations(ctx context.Context, topic string, list []Translation, keep bool) error {
	return inParallel(ctx, list, func(ctx context.Context, _ int, m Translation) error {
		n := ledger.GroupTranslationNote.New(s.view.GroupTranslationID(topic, m.Group), m)
		if !keep {
			n = n.Tombstone()
		}
		return s.putNote(ctx, topic, n)
	})
}

// commit replaces a group's committed offsets with the matching offsets in the brokers' numbering, which m lists. If undo is set, it
// restores the offsets from before the detach instead. It reads the result back. It keeps each commit's metadata, in which Kafka Streams
// stores its stream time.
//
// The brokers' offsets are committed without a leader epoch. Lockstep shows clients a higher epoch than the brokers have. With that epoch,
// a consumer that bypasses Lockstep would wait for ever for the brokers to reach it.
func (s *Session) commit(ctx context.Context, topic string, m Translation, undo bool) error {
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
			if undo {
				want.At = o.Old
				want.LeaderEpoch = o.OldEpoch
			}
			switch {
			case !ok, now == want: // don't recreate an offset that has expired or was deleted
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
		if err := s.checkNotTakenOver(ctx, topic); err != nil {
			return err
		}
		if err := s.adm.CommitAllOffsets(ctx, m.Group, due); err != nil {
			return fmt.Errorf("commit for group %s, which needs Read on it and must have no members: %w", problem.Quoted(m.Group), err)
		}
		return retriableError{fmt.Errorf("group %s doesn't keep its offsets: stop its consumers", problem.Quoted(m.Group))}
	})
}

func (s *Session) commitAll(ctx context.Context, topic string, list []Translation, undo bool) error {
	return inParallel(ctx, list, func(ctx context.Context, _ int, m Translation) error {
		if slices.Contains(s.o.SkipGroups, m.Group) {
			return nil
		}
		s.reportProgress("%s: committing for group %s", topic, problem.Quoted(m.Group))
		return s.commit(ctx, topic, m, undo)
	})
}
