package gates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/capabilities"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const (
	grantDescribe = "grant Lockstep's users Describe on both clusters, or compare them yourself"
	orExclude     = ", or list principals that don't move in acls.exclude_principals"
)

// readACLs returns the set of a cluster's ACLs, or nil if the cluster has no authorizer.
func (c *cluster) readACLs(ctx context.Context) (rules map[string]bool, err error) {
	c.offer.Rights, err = capabilities.ReadRights(ctx, c.cl)
	if err != nil || !c.offer.Rights.HasAuthorizer {
		return nil, err
	}
	rules = map[string]bool{}
	for _, a := range c.offer.Rights.ACLs {
		rule := ledger.ACL{
			Resource: a.Type.String(), Name: a.Name, Pattern: a.Pattern.String(),
			Principal: a.Principal, Host: a.Host, Operation: a.Operation.String(), Permission: a.Permission.String(),
		}
		rules[rule.String()] = true
		// An ACL for the operation All also counts as one ACL for each operation. The mirror copies such an ACL as separate ACLs, so that
		// it can withhold the rights to write until a failover.
		for op := kmsg.ACLOperationRead; a.Operation == kadm.OpAll && op <= kmsg.ACLOperationDescribeTokens; op++ {
			rule.Operation = op.String()
			rules[rule.String()] = true
		}
	}
	return rules, nil
}

func (s *checker) checkRights(ctx context.Context, f *findings) {
	dstACLs, dstErr := s.dst.readACLs(ctx)
	srcACLs, err := s.src.readACLs(ctx)
	err = cmp.Or(dstErr, err)
	switch {
	case err != nil:
	case dstACLs == nil && srcACLs == nil:
		f.okText = "neither cluster checks rights"
	case dstACLs == nil:
		err = s.checkWithoutAuthorizer(ctx, f)
	case srcACLs == nil:
		f.notKnown(needs.UnknownRights,
			"only the destination checks rights, so it is not known whether clients that no front has seen have theirs",
			"make sure that its ACLs cover every client")
	default:
		err = s.checkMissingACLs(ctx, f, dstACLs)
	}
	s.offers.Gains = slices.DeleteFunc(slices.Clone(f.refusals), func(p problem.Problem) bool { return p.Kind != needs.KindGain })
	if err != nil {
		f.requestFailed("whether the destination has the source's ACLs", err, grantDescribe)
		s.offers.Gains = s.known.Gains // keep the earlier result, so that a timeout doesn't make a warning disappear
	}
}

// checkWithoutAuthorizer handles a destination that has no authorizer, and so allows everything. If the source's ACLs forbid something on
// the resources that the mirror selects, users would gain rights, and the gate refuses the switch. Otherwise the gate only warns.
func (s *checker) checkWithoutAuthorizer(ctx context.Context, f *findings) error {
	gains, err := s.Comparer.Gains(ctx, topicsOf(s.parts))
	f.addRights(gains)
	if len(f.refusals) == 0 {
		f.warn("the destination has no authorizer, so every client may do everything there", "set authorizer.class.name on its brokers")
	}
	return err
}

func topicsOf(parts []*ledger.Partition) (topics []string) {
	for _, p := range parts {
		if p.Partition == 0 {
			topics = append(topics, p.Topic)
		}
	}
	return topics
}

func (f *findings) addRights(found []problem.Problem) {
	for _, p := range found {
		if p.Blocks {
			f.refusals = append(f.refusals, p)
		} else {
			f.warnings = append(f.warnings, p)
		}
	}
}

// RightsOnReturn returns the gate that checks whether users would gain rights by a switch back to the source. It is used if no mirror
// copies from the destination back to the source. The function gains compares the clusters' ACLs for the mirrored topics.
func RightsOnReturn(
	ctx context.Context,
	parts []*ledger.Partition,
	gains func(context.Context, []string) ([]problem.Problem, error),
) switchover.Gate {
	run := func(ctx context.Context, f *findings) {
		f.okText = "the source allows no more than the destination"
		found, err := gains(ctx, topicsOf(parts))
		f.addRights(found)
		if err != nil {
			f.requestFailed("whether the source allows more than the destination", err, grantDescribe)
		}
	}
	return runConcurrently(ctx, []check{{needs.GateRights, run}})[0].gate()
}

// checkMissingACLs reports the source's ACLs that are missing on the destination. That includes the ACLs that allow writes, which the
// mirror normally copies only at a failover. In a switch, the producers would reach the destination before those ACLs, and an authorization
// error is fatal for a producer.
func (s *checker) checkMissingACLs(ctx context.Context, f *findings, dstACLs map[string]bool) error {
	diff, err := s.ACLs(ctx, s.Mirror)
	if err != nil {
		return err
	}
	var missing []string
	for _, rule := range slices.Concat(diff.Add, diff.HeldBack) {
		if !dstACLs[rule] {
			missing = append(missing, quoted(rule))
		}
	}
	f.okText = "the destination has all of the source's ACLs that the mirror selects, and allows no more"
	f.addRights(diff.Problems)
	if len(missing) > 0 {
		no := f.refuse
		remedy := "set acls.enabled and acls.writes_at_once to true" + orExclude
		if c := s.Config.ACLs; c.DryRun {
			remedy = "set acls.dry_run to false"
		} else if c.Enabled && c.WritesAtOnce {
			no = f.refuseForNow // the ACLs are probably about to be copied, because a new topic often comes with new ACLs
			remedy = fmt.Sprintf("wait up to %v for the copy, and then look for the reason in Lockstep's log", s.Config.MetadataRefresh)
		}
		no("the destination lacks "+some("ACL", missing), remedy)
	}
	switch {
	case diff.SourceError != "":
		return errors.New(diff.SourceError)
	case diff.NotUnderstood > 0:
		return errors.New("some rules are of a kind that this release does not know")
	}
	return nil
}
