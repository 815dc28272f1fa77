package rights

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
)

// Enforced reports whether a cluster has an authorizer.
func Enforced(ctx context.Context, cl *kgo.Client) (bool, error) {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType = kmsg.ACLResourceTypeCluster
	req.ResourcePatternType = kmsg.ACLResourcePatternTypeAny
	req.Operation = kmsg.ACLOperationAny
	req.PermissionType = kmsg.ACLPermissionTypeAny
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return false, fmt.Errorf("ask for the ACLs: %w", err)
	}
	return resp.ErrorCode != kerr.SecurityDisabled.Code, nil
}

// Missing returns the part of each grant that the client's user lacks, or of which the brokers don't tell. It asks them
// what the user may do instead of reading their ACLs, which say nothing of super users. It changes nothing.
func Missing(ctx context.Context, cl *kgo.Client, grants []Grant) (missing []Grant, _ error) {
	q := ask.MetadataQuery{Rights: true}
	for _, g := range grants {
		if g.Kind == Topic {
			q.Topics = append(q.Topics, g.sample())
		}
	}
	// Every broker checks a right before it looks whether it is the coordinator, so any of them can be asked.
	broker := cl.SeedBrokers()[0]
	if known := cl.DiscoveredBrokers(); len(known) > 0 {
		broker = known[0]
	}
	meta, err := q.Send(ctx, broker)
	if err != nil {
		return nil, fmt.Errorf("ask for the rights on topics: %w", err)
	}
	onTopic := map[string]operations{}
	for name, t := range meta.Topics {
		if !errors.Is(t.Err, kerr.TopicAuthorizationFailed) {
			onTopic[name] = t.AuthorizedOperations
		}
	}
	onCluster := operations(meta.AuthorizedOperations) // only up to Kafka 2.7
	describe := &kmsg.DescribeClusterRequest{EndpointType: 1, IncludeClusterAuthorizedOperations: true}
	if resp, err := describe.RequestWith(ctx, broker); err == nil {
		onCluster = kadm.DecodeACLOperations(resp.ClusterAuthorizedOperations)
	}
	for _, g := range grants {
		has := onCluster.has
		switch g.Kind {
		case Topic:
			has = func(op string) bool {
				if onTopic[g.sample()].has(op) {
					return true
				}
				return op == "Create" && onCluster.has(op) // Create on the cluster allows the user to create any topic.
			}
		case Group, Transaction:
			allowed, err := try(ctx, broker, g)
			if err != nil {
				return nil, fmt.Errorf("try %s: %w", g, err)
			}
			has = func(string) bool { return allowed }
		}
		g.Operations = slices.DeleteFunc(slices.Clone(g.Operations), has)
		if len(g.Operations) > 0 {
			missing = append(missing, g)
		}
	}
	return missing, nil
}

// sample returns a name that the grant covers. It need not exist.
func (g Grant) sample() string {
	const unused = "any-name-lockstep-check"
	switch {
	case g.Prefix:
		return g.Name + unused
	case g.Name == anyName:
		return unused
	}
	return g.Name
}

// try tries Read on a group or Write on a transactional id, each of which includes Describe, or the rights on a group's configs.
func try(ctx context.Context, broker *kgo.Broker, g Grant) (allowed bool, err error) {
	switch {
	case g.Kind == Transaction:
		err = trial.Transaction(ctx, broker, g.sample())
	case slices.Contains(g.Operations, "DescribeConfigs"):
		err = trial.GroupConfigs(ctx, broker, g.sample(), slices.Contains(g.Operations, "AlterConfigs"))
	default:
		err = trial.Group(ctx, broker, g.sample())
	}

	// All includes Delete, which is tried by deleting a group. That is safe for a prefix, whose sample is a made-up name.
	groupPrefix := g.Kind == Group && g.Prefix
	if err == nil && groupPrefix && slices.Contains(g.Operations, "All") {
		var resp *kmsg.DeleteGroupsResponse
		resp, err = (&kmsg.DeleteGroupsRequest{Groups: []string{g.sample()}}).RequestWith(ctx, broker)
		if err == nil {
			return len(resp.Groups) == 1 && resp.Groups[0].ErrorCode != kerr.GroupAuthorizationFailed.Code, nil
		}
	}
	switch {
	case errors.Is(err, kerr.GroupAuthorizationFailed), errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		return false, nil
	case errors.Is(err, kerr.CoordinatorNotAvailable):
		return true, nil
	}
	return err == nil, err
}

// operations is the set in which brokers tell what a user may do.
type operations []kadm.ACLOperation

func (o operations) has(name string) bool {
	if name == "All" {
		for _, op := range []string{"Create", "Describe", "DescribeConfigs", "Alter", "AlterConfigs", "Read", "Write", "Delete"} {
			if !o.has(op) {
				return false
			}
		}
		return true
	}
	op, err := kmsg.ParseACLOperation(name)
	return err == nil && slices.Contains(o, op)
}
