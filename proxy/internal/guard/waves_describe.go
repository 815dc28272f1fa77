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

// A copy or a leftover would give a false answer about what lives on the other cluster, such as a group without members. So
// a front hides that as a broker hides what a client may not describe, unless it can tell the truth.

// answers deals with a request that only asks, and reports whether req is one.
func (l *located) answers(req kmsg.Request) bool {
	switch q := req.(type) {
	case *kmsg.ListGroupsRequest:
		virtual.SendRequest(l, q, func(r *kmsg.ListGroupsResponse) {
			// A group that may live on the source is listed here within seconds if it does not.
			r.Groups = slices.DeleteFunc(r.Groups, func(g kmsg.ListGroupsResponseGroup) bool {
				home, sure := l.homes.Group(g.Group)
				return g.Group != ledger.Group && (!sure || home.Elsewhere(l.side))
			})
			l.Reply([][]byte{r.AppendTo(nil)})
		})
	case *kmsg.DescribeConfigsRequest:
		l.describeConfigs(q)
	default:
		if !l.asks {
			return false
		}
		s := sifter{group: l.group, topic: l.topic}
		if group := subjectGroup(req); group != "" { // its offsets are its own, in whichever topic
			s.first = l.group(group)
			s.topic = nil
		}
		s.refuse(l, req)
	}
	return true
}

// describeConfigs lets the client's own cluster decide what it may see, and then asks each topic's home. A copy has configs of its own.
func (l *located) describeConfigs(q *kmsg.DescribeConfigsRequest) {
	afar := *q
	afar.Resources = slices.DeleteFunc(slices.Clone(q.Resources), func(r kmsg.DescribeConfigsRequestResource) bool {
		switch r.ResourceType {
		case kmsg.ConfigResourceTypeTopic:
			return !l.homes.Topic(r.ResourceName, [16]byte{}).Elsewhere(l.side)
		case kmsg.ConfigResourceTypeGroupConfig:
			home, _ := l.homes.Group(r.ResourceName)
			return !home.Elsewhere(l.side)
		}
		return true
	})
	if len(afar.Resources) == 0 {
		l.Admit(nil, nil)
		return
	}
	type resource struct {
		kind kmsg.ConfigResourceType
		name string
	}
	virtual.SendRequest(l, q, func(own *kmsg.DescribeConfigsResponse) {
		var there kmsg.Response
		var err error
		l.Aside(func(ctx context.Context) { there, err = l.homes.Ask(ctx, l.side.Other(), &afar) }, func() {
			// truth has the other cluster's response for each resource that lives there, or an error if none has come.
			truth := map[resource]kmsg.DescribeConfigsResponseResource{}
			for _, r := range afar.Resources {
				truth[resource{r.ResourceType, r.ResourceName}] = kmsg.DescribeConfigsResponseResource{
					ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: kerr.RequestTimedOut.Code,
					ErrorMessage: new(fmt.Sprintf("it lives on the %v, which has not answered: %v", l.side.Other(), err)),
				}
			}
			if there, ok := there.(*kmsg.DescribeConfigsResponse); ok && there != nil {
				for _, r := range there.Resources {
					truth[resource{r.ResourceType, r.ResourceName}] = r
				}
			}
			for i, r := range own.Resources {
				t, livesAfar := truth[resource{r.ResourceType, r.ResourceName}]
				// The other cluster was asked with Lockstep's login, so only a client that may see the configs here gets them. A broker
				// checks the right before it looks for the topic, so both codes prove that right.
				if livesAfar && (r.ErrorCode == 0 || r.ErrorCode == kerr.UnknownTopicOrPartition.Code) {
					own.Resources[i] = t
				}
			}
			l.Reply([][]byte{own.AppendTo(nil)})
		})
	})
}
