package groupmove

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

func describe(ctx context.Context, cl *kgo.Client, kind Kind, names []string) (out []Group, _ error) {
	switch kind {
	case Consumer:
		return describeSharded(ctx, cl, &kmsg.ConsumerGroupDescribeRequest{Groups: names},
			func(a *kmsg.ConsumerGroupDescribeResponse) []Group {
				return mapSlice(a.Groups, consumerGroup)
			})
	case Share:
		described, err := kadm.NewClient(cl).DescribeShareGroups(ctx, names...)
		for name, d := range described {
			members := mapSlice(d.Members, func(m kadm.ShareGroupMember) string { return m.MemberID })
			out = append(out, Group{Name: name, Members: members, topics: d.SubscribedTopics(), err: d.Err})
		}
		return out, err
	case Streams:
		return mapSlice(names, func(name string) Group { return describeStreams(ctx, cl, name) }), nil
	}
	return describeClassic(ctx, cl, names)
}

// describeClassic describes classic groups. It doesn't use kadm, because kadm drops the raw bytes of subscriptions and assignments.
func describeClassic(ctx context.Context, cl *kgo.Client, names []string) ([]Group, error) {
	if len(names) == 0 {
		return nil, nil
	}
	return describeSharded(ctx, cl, &kmsg.DescribeGroupsRequest{Groups: names}, func(a *kmsg.DescribeGroupsResponse) []Group {
		return mapSlice(a.Groups, classicGroup)
	})
}

// describeSharded sends a describe request to the groups' coordinators. It returns the groups of all coordinators that have responded, and
// the first error.
func describeSharded[A kmsg.Response](
	ctx context.Context,
	cl *kgo.Client,
	q kmsg.Request,
	groups func(A) []Group,
) (out []Group, err error) {
	for _, shard := range cl.RequestSharded(ctx, q) {
		err = cmp.Or(err, shard.Err)
		if shard.Err == nil {
			out = append(out, groups(shard.Resp.(A))...)
		}
	}
	return out, err
}

func classicGroup(d kmsg.DescribeGroupsResponseGroup) Group {
	g := Group{Name: d.Group, Kind: Classic, Classic: d, err: kerr.ErrorForCode(d.ErrorCode)}
	g.topicsHidden = g.Consumes() && !seats.Stable(d)
	for _, m := range d.Members {
		g.Members = append(g.Members, m.MemberID)
		if !g.Consumes() {
			continue
		}
		// Some clients declare a version of the metadata, but don't write that version's later fields. Decoding errors are ignored, because
		// the topics come first and are decoded all the same.
		var subscription kmsg.ConsumerMemberMetadata
		var assignment kmsg.ConsumerMemberAssignment
		_ = subscription.ReadFrom(m.ProtocolMetadata)
		_ = assignment.ReadFrom(m.MemberAssignment)
		g.topics = append(g.topics, subscription.Topics...)
		for _, t := range assignment.Topics {
			g.owned.Add(t.Topic, t.Partitions...)
		}
	}
	g.topics = slices.Compact(slices.Sorted(slices.Values(g.topics)))
	return g
}

func consumerGroup(d seats.ConsumerGroup) Group {
	g := Group{Name: d.Group, Kind: Consumer, Consumer: d, err: kerr.ErrorForCode(d.ErrorCode)}
	for _, m := range d.Members {
		g.Members = append(g.Members, m.MemberID)
		g.topics = append(g.topics, m.SubscribedTopics...)
		for _, t := range m.TargetAssignment.TopicPartitions {
			g.owned.Add(t.Topic, t.Partitions...)
		}
	}
	g.topics = slices.Compact(slices.Sorted(slices.Values(append(g.topics, g.owned.Topics()...))))
	return g
}

// MembersOf returns the member ids of classic groups. If the broker has meanwhile converted a group to the consumer protocol (KIP-848),
// MembersOf returns the members of the converted group. A group is missing from the result if its coordinator could not describe it.
func MembersOf(ctx context.Context, cl *kgo.Client, names []string) (map[string][]string, error) {
	members := map[string][]string{}
	groups, err := describeClassic(ctx, cl, names)
	var absent []string
	for _, g := range groups {
		if errors.Is(g.err, kerr.GroupIDNotFound) {
			// Kafka 4 converts a classic group, with its members, to the consumer protocol when a KIP-848 member joins.
			absent = append(absent, g.Name)
		} else if g.err == nil {
			members[g.Name] = g.Members
		}
	}
	if len(absent) > 0 {
		converted, failed := describe(ctx, cl, Consumer, absent)
		for _, g := range converted {
			if groupError(g.Name, g.err) == nil || errors.Is(g.err, kerr.UnsupportedVersion) {
				members[g.Name] = g.Members
			}
		}
		err = cmp.Or(err, failed)
	}
	return members, err
}

func describeStreams(ctx context.Context, cl *kgo.Client, name string) Group {
	req := kmsg.NewPtrStreamsGroupDescribeRequest()
	req.Groups = []string{name}
	resp, err := req.RequestWith(ctx, coordinatorRequestor{cl, name})
	g := Group{Name: name, err: err}
	if err != nil {
		return g
	}
	for _, d := range resp.Groups {
		sources := map[string][]string{}
		g.err = kerr.ErrorForCode(d.ErrorCode)
		if d.Topology != nil {
			for _, s := range d.Topology.Subtopologies {
				g.topics = append(g.topics, s.SourceTopics...)
				sources[s.SubtopologyID] = s.SourceTopics
			}
		}
		for _, m := range d.Members {
			g.Members = append(g.Members, m.MemberID)
			for _, tasks := range m.Assignment.ActiveTasks {
				for _, topic := range sources[tasks.SubtopologyID] {
					g.owned.Add(topic, tasks.Partitions...)
				}
			}
		}
	}
	return g
}

func mapSlice[A, B any](all []A, f func(A) B) (out []B) {
	for _, a := range all {
		out = append(out, f(a))
	}
	return out
}

// coordinatorRequestor is a kmsg.Requestor that sends each request to one group's coordinator. It is needed for the requests of streams
// groups, which kgo can't route.
type coordinatorRequestor struct {
	cl    *kgo.Client
	group string
}

func (c coordinatorRequestor) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	found := kadm.NewClient(c.cl).FindGroupCoordinators(ctx, c.group)[c.group]
	if found.Err != nil {
		return nil, found.Err
	}
	return c.cl.Broker(int(found.NodeID)).RetriableRequest(ctx, req)
}
