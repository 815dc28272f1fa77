// Package grouprights finds out which of a cluster's consumer groups a user may see. ListGroups doesn't show this, because brokers silently
// omit the groups that the user may not describe (KafkaApis.handleListGroupsRequest).
package grouprights

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// OffsetsTopic is the topic in which brokers store commits.
const OffsetsTopic = "__consumer_offsets"

// DeniedPatterns is a list of regular expressions from the setting groups.include. Each expression matches group names that Lockstep's user
// may not describe. The list is used to warn that the offsets of such groups are not copied.
type DeniedPatterns []string

// Probe checks the user's rights on groups. include holds regular expressions for group names, and Probe returns those for which Describe
// is denied.
//
// For each expression, Probe sends FindCoordinator for one sample name. That request needs Describe on the group, whether or not the group
// exists. The name is the expression's literal prefix, with a made-up suffix unless the whole expression is literal.
func Probe(ctx context.Context, cl kmsg.Requestor, include []string) (DeniedPatterns, error) {
	var denied DeniedPatterns
	for _, expr := range include {
		re, err := regexp.Compile(expr)
		if err != nil {
			return nil, err
		}
		name, whole := re.LiteralPrefix()
		if !whole {
			name += "lockstep-probe"
		}
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.CoordinatorKey = name
		resp, err := req.RequestWith(ctx, cl)
		deniedInResponse := err == nil && resp.ErrorCode == kerr.GroupAuthorizationFailed.Code
		if deniedInResponse || errors.Is(err, kerr.GroupAuthorizationFailed) {
			denied = append(denied, expr)
		} else if _, responded := errors.AsType[*kerr.Error](err); err != nil && !responded {
			return nil, fmt.Errorf("find the coordinator of group %s: %w", problem.Quoted(name), err)
		}
	}
	return denied, nil
}

// Explain describes the effect of the missing rights, and the remedy. visible is the number of matching groups that the mirror does see.
func (d DeniedPatterns) Explain(visible int) problem.Problem {
	const remedy = "Grant it Describe on the groups, or narrow groups.include to the names and prefixes that its ACLs cover"
	if visible == 0 {
		return problem.Problem{
			Cause: fmt.Sprintf("the source's user may not describe groups that match %q, and sees none: no offsets are carried over, "+
				"so every consumer starts over after a failover", []string(d)),
			Remedy: remedy + ", or set groups.enabled to false",
		}
	}
	return problem.Problem{
		Cause: fmt.Sprintf("the source's user may describe only some of the groups that match %q: "+
			"the offsets of any others are not carried over", []string(d)),
		Remedy: remedy,
	}
}

// MayFollow returns nil if the broker's Metadata response shows that the user may read OffsetsTopic. With brokers before Kafka 2.3, only
// the right Describe can be checked.
func MayFollow(ctx context.Context, cl kmsg.Requestor) error {
	p, err := ask.MetadataQuery{Topics: []string{OffsetsTopic}, Rights: true}.Send(ctx, cl)
	if brokerprobe.MissingRights(p.Topic(OffsetsTopic), kmsg.ACLOperationRead) != "" && p.Topic(OffsetsTopic).Err == nil {
		return kerr.TopicAuthorizationFailed
	}
	return cmp.Or(err, p.Topic(OffsetsTopic).Err)
}
