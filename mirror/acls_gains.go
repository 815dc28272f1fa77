package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Nobody may gain a right by a switch. The check before it and the stop behind its fence both ask whether anybody would.

// aclBrokers are the configs that both clusters add to their ACLs.
type aclBrokers struct {
	source, destination acls.Brokers
	err                 error // a cluster has not shown them
}

func readACLBrokers(ctx context.Context, source, destination *kgo.Client) *aclBrokers {
	var b aclBrokers
	var errSource, errDestination error
	var reading sync.WaitGroup
	reading.Go(func() { b.source, errSource = acls.ReadBrokers(ctx, source) })
	b.destination, errDestination = acls.ReadBrokers(ctx, destination)
	reading.Wait()
	b.err = errors.Join(errSource, errDestination)
	return &b
}

// rereadACLBrokers keeps the last reading if this one fails, so that a slow answer changes no verdict.
func (s *source) rereadACLBrokers(ctx context.Context) *aclBrokers {
	now := readACLBrokers(ctx, s.forChores(), s.m.client)
	last := s.aclBrokers.Load()
	if now.err != nil && last != nil && last.err == nil {
		return last
	}
	s.aclBrokers.Store(now)
	return now
}

// knownACLBrokers asks only if nothing has yet, because clients wait during a stop. Those configs change only with a restart.
func (s *source) knownACLBrokers(ctx context.Context) *aclBrokers {
	last := s.aclBrokers.Load()
	if last != nil && last.err == nil {
		return last
	}
	return s.rereadACLBrokers(ctx)
}

// clusters returns what a comparison takes from the options.
func (o *ACLOptions) clusters(names principals.Names, topics *TopicFilter, brokers *aclBrokers) acls.Clusters {
	byResource := o.rules()
	byResource.Users = nil
	filter := topics.rules()
	return acls.Clusters{
		SourceBrokers:      brokers.source,
		DestinationBrokers: brokers.destination,
		Names:              names,
		Selects:            func(r ledger.ACL) bool { return acls.Selects(byResource, r, filter) },
		Excluded:           func(principal string) bool { return principal != "" && topicrules.Matches(o.Users, principal) },
		Own:                principals.User + o.Quotas.User,
	}
}

// addGains adds to a plan's diff what users would gain at the destination, once the mirror has done all that it is going to.
func (s *source) addGains(plan *aclPlan, brokers *aclBrokers) {
	o := &s.o.ACLs
	c := o.clusters(plan.names, s.filter, brokers)
	c.Source = plan.atSource
	c.Destination = plan.atDestination
	c.Copies = plan.Copies()
	if o.Enabled && !o.DryRun && !s.aclsRest() {
		c.Destination = plan.Outcome(plan.atDestination)
	}
	c.Topics = slices.DeleteFunc(slices.Sorted(maps.Keys(s.mirrored())), func(topic string) bool { return !s.filter.Match(topic) })

	gains := c.Gains()
	d := plan.diff
	if d.forbids() != nil { // a problem tells of the DENY rules that are not copied already
		told := acls.Set(plan.Unnamed)
		gains = slices.DeleteFunc(gains, func(g acls.Gain) bool { return told[g.Rule] })
	}
	kept, _ := acls.Rename(plan.names, plan.Kept)
	words := acls.Wording{Mirror: s.o.Name, Kept: acls.Set(kept), Tool: o.Tool}
	d.Problems = slices.Concat(d.Problems, words.Problems(gains), brokers.unknown())
	for _, g := range gains {
		if g.Guess == nil && g.Rule != (ledger.ACL{}) {
			d.Gains = append(d.Gains, g.Rule)
		}
	}
}

// unknown returns a warning if a cluster has not shown its configs.
func (b *aclBrokers) unknown() []problem.Problem {
	if b.err == nil {
		return nil
	}
	const what = "what the brokers allow without an ACL"
	return []problem.Problem{{
		Kind: "authorizer_unknown", Title: "Not known", Unknown: what,
		Cause:  fmt.Sprintf("it is not known %s (%v)", what, b.err),
		Remedy: "grant Lockstep's users DescribeConfigs on both clusters",
	}}
}

// Gains reports what the source refuses its users and the destination allows them now. It is for a way on which no mirror copies ACLs.
// topics are the mirrored ones. returns says that c's clusters are those of the mirror in exchanged roles.
func (c Comparison) Gains(
	ctx context.Context,
	o ACLOptions,
	filter *TopicFilter,
	topics []string,
	returns bool,
) ([]problem.Problem, error) {
	atSource, _, err := acls.List(ctx, c.Source)
	if errors.Is(err, kerr.SecurityDisabled) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	atDestination, _, err := acls.List(ctx, c.Destination)
	unchecked := errors.Is(err, kerr.SecurityDisabled)
	if err != nil && !unchecked {
		return nil, err
	}
	brokers := readACLBrokers(ctx, c.Source, c.Destination)
	if unchecked {
		brokers.destination.Open = true
	}
	both := o.clusters(c.Renaming.now(), filter, brokers)
	both.Source = atSource
	both.Destination = atDestination
	both.Topics = slices.Sorted(slices.Values(topics))
	words := acls.Wording{Mirror: c.Mirror, Tool: o.Tool, NoAuthorizer: unchecked, Returns: returns}
	return append(words.Problems(both.Gains()), brokers.unknown()...), nil
}
