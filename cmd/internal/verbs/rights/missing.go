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
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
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

// Missing returns the grants that the client's user lacks, each reduced to the missing operations. An operation also counts as missing if
// the brokers return no information about it.
//
// Missing queries the brokers for the user's authorised operations. It doesn't read the ACLs, because ACLs don't show the rights of super
// users. It changes nothing on the cluster.
func Missing(ctx context.Context, cl *kgo.Client, grants []Grant) (missing []Grant, _ error) {
	q := ask.MetadataQuery{Rights: true}
	for _, g := range grants {
		if g.Kind == Topic {
			q.Topics = append(q.Topics, g.sampleName())
		}
	}
	// A broker checks the user's rights before it checks whether it is the coordinator, so the requests can go to any broker.
	broker := cl.SeedBrokers()[0]
	if known := cl.DiscoveredBrokers(); len(known) > 0 {
		broker = known[0]
	}
	meta, err := q.Send(ctx, broker)
	if err != nil {
		return nil, fmt.Errorf("ask for the rights on topics: %w", err)
	}
	onTopic := map[string]allowedOperations{}
	for name, t := range meta.Topics {
		if !errors.Is(t.Err, kerr.TopicAuthorizationFailed) {
			onTopic[name] = t.AuthorizedOperations
		}
	}
	// A Metadata response contains the authorised operations on the cluster only up to Kafka 2.7.
	onCluster := allowedOperations(meta.AuthorizedOperations)
	describe := &kmsg.DescribeClusterRequest{EndpointType: 1, IncludeClusterAuthorizedOperations: true}
	if resp, err := describe.RequestWith(ctx, broker); err == nil {
		onCluster = kadm.DecodeACLOperations(resp.ClusterAuthorizedOperations)
	}
	for _, g := range grants {
		has := onCluster.has
		switch g.Kind {
		case Topic:
			has = func(op string) bool {
				if onTopic[g.sampleName()].has(op) {
					return true
				}
				return op == "Create" && onCluster.has(op) // Create on the cluster allows the user to create any topic.
			}
		case Group, Transaction:
			allowed, err := tryGrant(ctx, broker, g)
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

// sampleName returns a resource name that the grant covers. The resource need not exist.
func (g Grant) sampleName() string {
	const unused = "any-name-lockstep-check"
	switch {
	case g.Prefix:
		return g.Name + unused
	case g.Name == anyName:
		return unused
	}
	return g.Name
}

// tryGrant sends a harmless request to test whether the user has a grant on a group or a transactional id. Depending on the grant, it tests
// Write on the transactional id, the rights on the group's configs, or Read on the group. Read and Write each imply Describe.
func tryGrant(ctx context.Context, broker *kgo.Broker, g Grant) (allowed bool, err error) {
	switch {
	case g.Kind == Transaction:
		err = brokerprobe.Transaction(ctx, broker, g.sampleName())
	case slices.Contains(g.Operations, "DescribeConfigs"):
		err = brokerprobe.GroupConfigs(ctx, broker, g.sampleName(), slices.Contains(g.Operations, "AlterConfigs"))
	default:
		err = brokerprobe.Group(ctx, broker, g.sampleName())
	}

	// The operation All includes Delete, which can be tested by deleting a group. The test is made only if the grant covers a prefix of
	// names. It then uses a made-up name with that prefix, so no real group is deleted.
	groupPrefix := g.Kind == Group && g.Prefix
	if err == nil && groupPrefix && slices.Contains(g.Operations, "All") {
		var resp *kmsg.DeleteGroupsResponse
		resp, err = (&kmsg.DeleteGroupsRequest{Groups: []string{g.sampleName()}}).RequestWith(ctx, broker)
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

// allowedOperations lists the ACL operations that a broker reports as authorised for the user on one resource. It is compared with the
// operations that Lockstep needs.
type allowedOperations []kadm.ACLOperation

func (o allowedOperations) has(name string) bool {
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
