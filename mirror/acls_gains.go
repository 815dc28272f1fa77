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

// No user may gain a right through a switch. This file finds such gains. It is used by the check before a switch, and again by the failover
// while the fronts make requests wait.

// authorizerConfigs holds the broker configs of both clusters that grant rights in addition to the ACLs. They are needed to compare what a
// user may do on the source and on the destination.
type authorizerConfigs struct {
	source, destination acls.BrokerConfigs
	err                 error // set if a cluster's configs could not be read
}

func readAuthorizerConfigs(ctx context.Context, source, destination *kgo.Client) *authorizerConfigs {
	var b authorizerConfigs
	var errSource, errDestination error
	var reading sync.WaitGroup
	reading.Go(func() { b.source, errSource = acls.ReadBrokerConfigs(ctx, source) })
	b.destination, errDestination = acls.ReadBrokerConfigs(ctx, destination)
	reading.Wait()
	b.err = errors.Join(errSource, errDestination)
	return &b
}

// refreshAuthorizers reads both clusters' authorizer configs again. If the read fails, it returns the last good result, so that a slow
// response changes no verdict.
func (s *runningMirror) refreshAuthorizers(ctx context.Context) *authorizerConfigs {
	now := readAuthorizerConfigs(ctx, s.clientForSlowRequests(), s.m.client)
	last := s.authorizers.Load()
	if now.err != nil && last != nil && last.err == nil {
		return last
	}
	s.authorizers.Store(now)
	return now
}

// cachedAuthorizers returns the authorizer configs that were last read, and queries the brokers only if no read has succeeded yet. This
// saves time while clients wait for a failover. The configs change only when a broker restarts.
func (s *runningMirror) cachedAuthorizers(ctx context.Context) *authorizerConfigs {
	last := s.authorizers.Load()
	if last != nil && last.err == nil {
		return last
	}
	return s.refreshAuthorizers(ctx)
}

// clusters converts the options into the input for comparing users' rights on both clusters.
func (o *ACLOptions) clusters(names principals.Translator, topics *TopicFilter, brokers *authorizerConfigs) acls.Clusters {
	byResource := o.rules()
	byResource.Users = nil
	filter := topics.rules()
	return acls.Clusters{
		SourceBrokers:      brokers.source,
		DestinationBrokers: brokers.destination,
		Names:              names,
		Selects:            func(r ledger.ACL) bool { return acls.Selects(byResource, r, filter) },
		Excluded:           func(principal string) bool { return principal != "" && topicrules.Matches(o.Users, principal) },
		OwnPrincipal:       principals.User + o.Quotas.User,
	}
}

// addGains adds to plan.diff the rights that users would have on the destination, but don't have on the source. It assumes that the mirror
// has made all its planned changes to the ACLs.
func (s *runningMirror) addGains(plan *aclPlan, brokers *authorizerConfigs) {
	o := &s.o.ACLs
	c := o.clusters(plan.names, s.filter, brokers)
	c.Source = plan.atSource
	c.Destination = plan.atDestination
	c.Copies = plan.Copies()
	if o.Enabled && !o.DryRun && !s.aclSyncPaused() {
		c.Destination = plan.FinalACLs(plan.atDestination)
	}
	c.Topics = slices.DeleteFunc(slices.Sorted(maps.Keys(s.readOnlyTopics())), func(topic string) bool { return !s.filter.Match(topic) })

	gains := c.Gains()
	d := plan.diff
	if d.blockingError() != nil {
		// d.Problems already lists the DENY rules that can't be copied because their user is not mapped. Don't report them again as gains.
		reported := acls.Set(plan.Unmapped)
		gains = slices.DeleteFunc(gains, func(g acls.Gain) bool { return reported[g.Rule] })
	}
	kept, _ := acls.Rename(plan.names, plan.Kept)
	reporter := acls.GainReporter{Mirror: s.o.Name, Kept: acls.Set(kept), Tool: o.Tool}
	d.Problems = slices.Concat(d.Problems, reporter.Problems(gains), brokers.problems())
	for _, g := range gains {
		if g.Guess == nil && g.Rule != (ledger.ACL{}) {
			d.Gains = append(d.Gains, g.Rule)
		}
	}
}

// problems returns a warning if a cluster's configs could not be read.
func (b *authorizerConfigs) problems() []problem.Problem {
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

// Gains reports the rights that users have on the destination now, but not on the source. It is for use when no mirror copies ACLs from
// c.Source to c.Destination. topics are the mirrored topics. reversed is true if the configured mirror runs the other way, from
// c.Destination to c.Source.
func (c Comparison) Gains(
	ctx context.Context,
	o ACLOptions,
	filter *TopicFilter,
	topics []string,
	reversed bool,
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
	brokers := readAuthorizerConfigs(ctx, c.Source, c.Destination)
	if unchecked {
		brokers.destination.AllowIfNoACL = true
	}
	both := o.clusters(c.Renaming.names(), filter, brokers)
	both.Source = atSource
	both.Destination = atDestination
	both.Topics = slices.Sorted(slices.Values(topics))
	reporter := acls.GainReporter{Mirror: c.Mirror, Tool: o.Tool, NoAuthorizer: unchecked, ToSource: reversed}
	return append(reporter.Problems(both.Gains()), brokers.problems()...), nil
}
