package groupmove

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Kind is a Kafka group's type as ListGroups reports it, such as classic or share. It decides which requests describe the group and remove
// its members.
type Kind string

// These are the kinds of groups.
const (
	Classic  Kind = "classic"
	Consumer Kind = "consumer"
	Share    Kind = "share"
	Streams  Kind = "streams"
)

// kindOf returns a listed group's type. Brokers before Kafka 3.8 report no type, and their groups count as classic.
func kindOf(g kadm.ListedGroup) Kind { return cmp.Or(Kind(strings.ToLower(g.GroupType)), Classic) }

// Group is the description of a Kafka group that has members: its type, its member ids and the topics that they read. Lockstep uses it to
// find the groups that are active on a cluster, and to remove their members.
type Group struct {
	Name    string
	Kind    Kind
	Members []string // member ids
	// Classic and Consumer hold the coordinator's description of the group. Each is set only for a group of that kind.
	Classic  kmsg.DescribeGroupsResponseGroup
	Consumer kmsg.ConsumerGroupDescribeResponseGroup

	topics []string
	owned  kadm.TopicsSet
	// topicsHidden is set if the members are consumers, but the coordinator doesn't report their topics. That happens during a rebalance,
	// and when the user may not describe one of the topics.
	topicsHidden bool
	err          error
}

// Consumes reports whether the members read partitions. Connect's workers, for example, don't.
func (g Group) Consumes() bool { return g.Kind != Classic || g.Classic.ProtocolType == "consumer" }

// Denied reports whether the members read a topic that Lockstep's user may not describe. Brokers then return no details of the group,
// unless it is a classic group.
func (g Group) Denied() bool { return errors.Is(g.err, kerr.TopicAuthorizationFailed) }

// MayRead reports whether the group reads a selected topic. It also returns true if the group's topics are unknown.
func (g Group) MayRead(topic func(string) bool) bool {
	if g.topicsHidden && len(g.topics) == 0 {
		// The group is rebalancing, or reads a topic that the user may not describe. Its topics are unknown, so it may read any.
		return true
	}
	return slices.ContainsFunc(g.topics, topic)
}

// ContainsGroup reports whether groups, which must be sorted by name, contains a group with the given name.
func ContainsGroup(groups []Group, name string) bool {
	_, found := slices.BinarySearchFunc(groups, name, func(g Group, name string) int { return cmp.Compare(g.Name, name) })
	return found
}

// ActiveReaders returns the selected groups that have members and read a selected topic, sorted by name. After an error, the result still
// contains the groups that could be found.
func ActiveReaders(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) ([]Group, error) {
	return activeGroupsWhere(ctx, cl, group, func(g Group) bool { return slices.ContainsFunc(g.topics, topic) })
}

func activeGroupsWhere(ctx context.Context, cl *kgo.Client, group func(string) bool, keep func(Group) bool) ([]Group, error) {
	found, err := ActiveGroups(ctx, cl, group)
	if i := slices.IndexFunc(found, Group.Denied); i >= 0 {
		err = cmp.Or(err, groupError(found[i].Name, found[i].err))
	}
	err = cmp.Or(err, topicsFromOffsets(ctx, kadm.NewClient(cl), found))
	return slices.DeleteFunc(found, func(g Group) bool { return g.Denied() || !keep(g) }), err
}

// ActiveGroups returns the selected groups that have members, sorted by name, whatever topics they read. A group is included even if the
// broker refuses to describe it because Lockstep's user lacks the right Describe on one of its topics.
func ActiveGroups(ctx context.Context, cl *kgo.Client, group func(string) bool) ([]Group, error) {
	listed, failed := kadm.NewClient(cl).ListGroups(ctx)
	names := map[Kind][]string{}
	for name, g := range listed {
		if g.State != "Empty" && g.State != "Dead" && group(name) {
			names[kindOf(g)] = append(names[kindOf(g)], name)
		}
	}
	var found []Group
	for kind, names := range names {
		groups, err := describe(ctx, cl, kind, names)
		failed = cmp.Or(failed, err)
		for _, g := range groups {
			if g.Denied() {
				g.topicsHidden = true
			} else {
				failed = cmp.Or(failed, groupError(g.Name, g.err))
			}
			g.Kind = kind
			if len(g.Members) > 0 || g.Denied() {
				found = append(found, g)
			}
		}
	}
	slices.SortFunc(found, func(a, b Group) int { return cmp.Compare(a.Name, b.Name) })
	if failed != nil {
		return found, fmt.Errorf("find the groups' members: %w", failed)
	}
	return found, nil
}

// groupError adds a group's name to an error. It returns nil for GROUP_ID_NOT_FOUND, because a group may vanish at any time.
func groupError(name string, err error) error {
	if err == nil || errors.Is(err, kerr.GroupIDNotFound) {
		return nil
	}
	return fmt.Errorf("group %s: %w", problem.Name(name, 255), err)
}

// topicsFromOffsets fills in the topics of the groups whose description lists no topic, by using the topics of their committed offsets.
// This is needed because a coordinator doesn't report a classic group's subscriptions during a rebalance.
func topicsFromOffsets(ctx context.Context, adm *kadm.Client, groups []Group) (err error) {
	var names []string
	for _, g := range groups {
		if len(g.topics) == 0 && g.Kind != Share {
			names = append(names, g.Name)
		}
	}
	offsets := adm.FetchManyOffsets(ctx, names...)
	for i := range groups {
		if o, asked := offsets[groups[i].Name]; asked {
			groups[i].topics = o.CommittedPartitions().Topics()
			err = cmp.Or(err, groupError(o.Group, o.Err))
		}
	}
	return err
}

// LackOffsets reports which groups lack a committed offset for one of their assigned partitions. Only the selected topics count. After an
// error, the result also includes the groups that might lack an offset.
func LackOffsets(ctx context.Context, cl *kgo.Client, groups []Group, topic func(string) bool) (lacking map[string]bool, err error) {
	lacking = map[string]bool{}
	groups = slices.DeleteFunc(slices.Clone(groups), func(g Group) bool { return len(g.owned) == 0 && !g.topicsHidden })
	for some := range slices.Chunk(groups, groupsPerFetch) {
		fetched := kadm.NewClient(cl).FetchManyOffsets(ctx, mapSlice(some, func(g Group) string { return g.Name })...)
		for _, g := range some {
			r := fetched[g.Name]
			r.Fetched.KeepFunc(func(o kadm.OffsetResponse) bool { return o.Err == nil && o.At >= 0 })
			owned := g.owned
			failed := groupError(g.Name, r.Err)
			if g.topicsHidden && failed == nil {
				// The assignment is unknown, so the group is assumed to have all partitions of the topics for which it has committed.
				owned, failed = allPartitions(ctx, cl, r.CommittedPartitions().Topics())
			}
			err = cmp.Or(err, failed)
			lacking[g.Name] = len(owned) == 0
			owned.Each(func(t string, p int32) {
				if _, has := r.Fetched.Lookup(t, p); !has && topic(t) {
					lacking[g.Name] = true
				}
			})
		}
	}
	return lacking, err
}

func allPartitions(ctx context.Context, cl *kgo.Client, topics []string) (kadm.TopicsSet, error) {
	if len(topics) == 0 {
		return nil, nil
	}
	p, err := ask.Topics(ctx, cl, topics...)
	if err != nil {
		return nil, err
	}
	return p.Topics.TopicsSet(), nil
}
