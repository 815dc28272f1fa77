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

// Kind is a group's protocol, as ListGroups names it.
type Kind string

// These are the kinds of groups.
const (
	Classic  Kind = "classic"
	Consumer Kind = "consumer"
	Share    Kind = "share"
	Streams  Kind = "streams"
)

// kindOf allows for brokers before Kafka 3.8, which name no kind.
func kindOf(g kadm.ListedGroup) Kind { return cmp.Or(Kind(strings.ToLower(g.GroupType)), Classic) }

// Group is a group that has members.
type Group struct {
	Name    string
	Kind    Kind
	Members []string // their ids
	// These are zero for any other kind.
	Classic  kmsg.DescribeGroupsResponseGroup
	Consumer kmsg.ConsumerGroupDescribeResponseGroup

	topics []string
	owned  kadm.TopicsSet
	hidden bool // its members are consumers, and it doesn't tell their topics because it rebalances or is denied
	err    error
}

// Consumes reports whether the members read partitions. Connect's workers, for example, don't.
func (g Group) Consumes() bool { return g.Kind != Classic || g.Classic.ProtocolType == "consumer" }

// Denied reports whether the members read a topic that the user may not describe. Brokers then tell nothing about the group, unless it is
// a classic one.
func (g Group) Denied() bool { return errors.Is(g.err, kerr.TopicAuthorizationFailed) }

// MayRead reports whether the group reads a selected topic, or doesn't tell.
func (g Group) MayRead(topic func(string) bool) bool {
	if g.hidden && len(g.topics) == 0 {
		// The group is rebalancing, or reads a topic that the user may not describe. Its topics are unknown, so it may read any.
		return true
	}
	return slices.ContainsFunc(g.topics, topic)
}

// Among reports whether sorted groups have one of some name.
func Among(groups []Group, name string) bool {
	_, found := slices.BinarySearchFunc(groups, name, func(g Group, name string) int { return cmp.Compare(g.Name, name) })
	return found
}

// Occupied returns the selected groups that have members and read a selected
// topic, by name. Along with an error it returns those that it could find.
func Occupied(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) ([]Group, error) {
	return occupied(ctx, cl, group, func(g Group) bool { return slices.ContainsFunc(g.topics, topic) })
}

func occupied(ctx context.Context, cl *kgo.Client, group func(string) bool, counts func(Group) bool) ([]Group, error) {
	found, err := Running(ctx, cl, group)
	if i := slices.IndexFunc(found, Group.Denied); i >= 0 {
		err = cmp.Or(err, ofGroup(found[i].Name, found[i].err))
	}
	err = cmp.Or(err, topicsFromOffsets(ctx, kadm.NewClient(cl), found))
	return slices.DeleteFunc(found, func(g Group) bool { return g.Denied() || !counts(g) }), err
}

// Running is like [Occupied], whatever the groups read. It includes those that are denied.
func Running(ctx context.Context, cl *kgo.Client, group func(string) bool) ([]Group, error) {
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
				g.hidden = true
			} else {
				failed = cmp.Or(failed, ofGroup(g.Name, g.err))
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

// ofGroup names the group in an error. It is no error that a group has gone.
func ofGroup(name string, err error) error {
	if err == nil || errors.Is(err, kerr.GroupIDNotFound) {
		return nil
	}
	return fmt.Errorf("group %s: %w", problem.Name(name, 255), err)
}

// topicsFromOffsets fills in the topics of groups that name none. A classic group
// hides its subscriptions while it rebalances.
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
			err = cmp.Or(err, ofGroup(o.Group, o.Err))
		}
	}
	return err
}

// LackOffsets reports which groups own a partition of a selected topic without an offset. After an error, it includes those that may.
func LackOffsets(ctx context.Context, cl *kgo.Client, groups []Group, topic func(string) bool) (lacking map[string]bool, err error) {
	lacking = map[string]bool{}
	groups = slices.DeleteFunc(slices.Clone(groups), func(g Group) bool { return len(g.owned) == 0 && !g.hidden })
	for some := range slices.Chunk(groups, groupsAFetch) {
		fetched := kadm.NewClient(cl).FetchManyOffsets(ctx, each(some, func(g Group) string { return g.Name })...)
		for _, g := range some {
			r := fetched[g.Name]
			r.Fetched.KeepFunc(func(o kadm.OffsetResponse) bool { return o.Err == nil && o.At >= 0 })
			owned := g.owned
			failed := ofGroup(g.Name, r.Err)
			if g.hidden && failed == nil { // it is taken to own all of the topics for which it has committed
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
