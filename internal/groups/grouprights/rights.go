// Package grouprights finds out what a user may see of a cluster's consumer
// groups. A listing does not tell: brokers silently leave out the groups that the
// user may not describe (KafkaApis.handleListGroupsRequest).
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
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// OffsetsTopic is the topic in which brokers store commits.
const OffsetsTopic = "__consumer_offsets"

// Hidden are expressions of groups.include that cover names which the user may
// not describe.
type Hidden []string

// Probe asks for the coordinator of one name under each expression. That needs
// Describe on the group, whether or not the group exists.
func Probe(ctx context.Context, cl kmsg.Requestor, include []string) (Hidden, error) {
	var hidden Hidden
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
			hidden = append(hidden, expr)
		} else if _, answered := errors.AsType[*kerr.Error](err); err != nil && !answered {
			return nil, fmt.Errorf("find the coordinator of group %s: %w", problem.Quoted(name), err)
		}
	}
	return hidden, nil
}

// Explain says what follows for a mirror that sees this many matching groups.
func (h Hidden) Explain(visible int) string {
	const remedy = "Grant it Describe on the groups, or narrow groups.include to the names and prefixes that its ACLs cover"
	if visible == 0 {
		return fmt.Sprintf("the source's user may not describe groups that match %q, and sees none: no offsets are carried over, "+
			"so every consumer starts over after a failover. %s, or set groups.enabled to false", []string(h), remedy)
	}
	return fmt.Sprintf("the source's user may describe only some of the groups that match %q: "+
		"the offsets of any others are not carried over. %s", []string(h), remedy)
}

// MayFollow returns nil if the user may read OffsetsTopic, as far as the broker
// tells. Brokers before Kafka 2.3 tell only about Describe.
func MayFollow(ctx context.Context, cl kmsg.Requestor) error {
	p, err := ask.Question{Topics: []string{OffsetsTopic}, Rights: true}.Ask(ctx, cl)
	if trial.Lacking(p.Topic(OffsetsTopic), kmsg.ACLOperationRead) != "" && p.Topic(OffsetsTopic).Err == nil {
		return kerr.TopicAuthorizationFailed
	}
	return cmp.Or(err, p.Topic(OffsetsTopic).Err)
}
