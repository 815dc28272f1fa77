package guard

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// This file handles read-only requests about topics and groups that live on the other cluster. The client's cluster has at most a copy or a
// leftover of them, and would give a false response, such as a group without members. So a front returns the true data if it can. Otherwise
// it hides the topic or group, as a broker hides what a client may not describe.

// handleReadOnly serves req if it is a read-only request, and reports whether it has done so.
func (l *homeChecker) handleReadOnly(req kmsg.Request) bool {
	switch q := req.(type) {
	case *kmsg.ListGroupsRequest:
		virtual.SendRequest(l, q, func(r *kmsg.ListGroupsResponse) {
			// List only the groups that are known to live on the client's cluster. A group whose cluster is still unknown could be a mere
			// copy of a group on the source. If the group turns out to live on the client's cluster, it is listed within seconds.
			r.Groups = slices.DeleteFunc(r.Groups, func(g kmsg.ListGroupsResponseGroup) bool {
				home, sure := l.homes.Group(g.Group)
				return g.Group != ledger.Group && (!sure || home.Elsewhere(l.side))
			})
			l.Reply([][]byte{r.AppendTo(nil)})
		})
	case *kmsg.DescribeConfigsRequest:
		l.describeConfigs(q)
	default:
		if !l.readOnly {
			return false
		}
		s := requestFilter{group: l.checkGroup, topic: l.checkTopic}
		if group := requestGroup(req); group != "" {
			// a group's offsets live on the same cluster as the group, so their topics are not checked
			s.first = l.checkGroup(group)
			s.topic = nil
		}
		s.apply(l, req)
	}
	return true
}

// describeConfigs returns each topic's or group's configs from the cluster on which it lives, because a copy has different configs. The
// client's own cluster still decides which resources the client may see.
func (l *homeChecker) describeConfigs(q *kmsg.DescribeConfigsRequest) {
	remote := *q
	remote.Resources = slices.DeleteFunc(slices.Clone(q.Resources), func(r kmsg.DescribeConfigsRequestResource) bool {
		switch r.ResourceType {
		case kmsg.ConfigResourceTypeTopic:
			return !l.homes.Topic(r.ResourceName, [16]byte{}).Elsewhere(l.side)
		case kmsg.ConfigResourceTypeGroupConfig:
			home, _ := l.homes.Group(r.ResourceName)
			return !home.Elsewhere(l.side)
		}
		return true
	})
	if len(remote.Resources) == 0 {
		l.Admit(nil, nil)
		return
	}
	type resource struct {
		kind kmsg.ConfigResourceType
		name string
	}
	virtual.SendRequest(l, q, func(own *kmsg.DescribeConfigsResponse) {
		var remoteResp kmsg.Response
		var err error
		l.RunOffLoop(func(ctx context.Context) { remoteResp, err = l.homes.Ask(ctx, l.side.Other(), &remote) }, func() {
			// remoteConfigs has the other cluster's response for each resource that lives on that cluster, or an error if no response has
			// come.
			remoteConfigs := map[resource]kmsg.DescribeConfigsResponseResource{}
			for _, r := range remote.Resources {
				remoteConfigs[resource{r.ResourceType, r.ResourceName}] = kmsg.DescribeConfigsResponseResource{
					ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: kerr.RequestTimedOut.Code,
					ErrorMessage: new(fmt.Sprintf("it lives on the %v, which has not answered: %v", l.side.Other(), err)),
				}
			}
			if remoteResp, ok := remoteResp.(*kmsg.DescribeConfigsResponse); ok && remoteResp != nil {
				for _, r := range remoteResp.Resources {
					remoteConfigs[resource{r.ResourceType, r.ResourceName}] = r
				}
			}
			for i, r := range own.Resources {
				t, isRemote := remoteConfigs[resource{r.ResourceType, r.ResourceName}]
				// The other cluster was queried with Lockstep's login, so the client gets the configs only if it may see them on its own
				// cluster. Success and UNKNOWN_TOPIC_OR_PARTITION both show that right, because a broker checks the right before it looks
				// for the topic.
				if isRemote && (r.ErrorCode == 0 || r.ErrorCode == kerr.UnknownTopicOrPartition.Code) {
					own.Resources[i] = t
				}
			}
			l.Reply([][]byte{own.AppendTo(nil)})
		})
	})
}
