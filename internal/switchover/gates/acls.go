package gates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/clients/offer"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const (
	grantDescribe = "grant Lockstep's users Describe on both clusters, or compare them yourself"
	orExclude     = ", or list principals that don't move in acls.exclude_principals"
)

// rules returns the set of a cluster's ACLs, which is nil if it has no authorizer.
func (c *cluster) rules(ctx context.Context) (rules map[string]bool, err error) {
	c.offer.Rights, err = offer.Rights(ctx, c.cl)
	if err != nil || !c.offer.Rights.Checked {
		return nil, err
	}
	rules = map[string]bool{}
	for _, a := range c.offer.Rights.ACLs {
		rule := ledger.ACL{
			Resource: a.Type.String(), Name: a.Name, Pattern: a.Pattern.String(),
			Principal: a.Principal, Host: a.Host, Operation: a.Operation.String(), Permission: a.Permission.String(),
		}
		rules[rule.String()] = true
		// The mirror splits such a rule, because it holds the rights to write back.
		for op := kmsg.ACLOperationRead; a.Operation == kadm.OpAll && op <= kmsg.ACLOperationDescribeTokens; op++ {
			rule.Operation = op.String()
			rules[rule.String()] = true
		}
	}
	return rules, nil
}

func (s *survey) rights(ctx context.Context, f *findings) {
	here, errHere := s.dst.rules(ctx)
	there, err := s.src.rules(ctx)
	err = cmp.Or(errHere, err)
	switch {
	case err != nil:
	case here == nil && there == nil:
		f.well = "neither cluster checks rights"
	case here == nil:
		err = s.withoutAuthorizer(ctx, f)
	case there == nil:
		f.notKnown(needs.UnknownRights,
			"only the destination checks rights, so it is not known whether clients that no front has seen have theirs",
			"make sure that its ACLs cover every client")
	default:
		err = s.missingRules(ctx, f, here)
	}
	s.offers.Gains = slices.DeleteFunc(slices.Clone(f.noes), func(p problem.Problem) bool { return p.Kind != needs.KindGain })
	if err != nil {
		f.unknown("whether the destination has the source's ACLs", err, grantDescribe)
		s.offers.Gains = s.known.Gains // a slow answer must not end a warning
	}
}

// withoutAuthorizer only warns if the source refuses nothing that the mirror selects.
func (s *survey) withoutAuthorizer(ctx context.Context, f *findings) error {
	gains, err := s.Parity.Gains(ctx, topicsOf(s.parts))
	f.addRights(gains)
	if len(f.noes) == 0 {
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
			f.noes = append(f.noes, p)
		} else {
			f.warnings = append(f.warnings, p)
		}
	}
}

// RightsOnReturn is the gate of a way back that no mirror has prepared. gains compares the clusters for the mirrored topics.
func RightsOnReturn(
	ctx context.Context,
	parts []*ledger.Partition,
	gains func(context.Context, []string) ([]problem.Problem, error),
) switchover.Gate {
	look := func(ctx context.Context, f *findings) {
		f.well = "the source allows no more than the destination"
		found, err := gains(ctx, topicsOf(parts))
		f.addRights(found)
		if err != nil {
			f.unknown("whether the source allows more than the destination", err, grantDescribe)
		}
	}
	return together(ctx, []check{{needs.GateRights, look}})[0].gate()
}

// missingRules also counts the rules that are held back until a stop. They would arrive after the first producers, for
// which a refusal is final.
func (s *survey) missingRules(ctx context.Context, f *findings, here map[string]bool) error {
	diff, err := s.ACLs(ctx, s.Mirror)
	if err != nil {
		return err
	}
	var missing []string
	for _, rule := range slices.Concat(diff.Add, diff.HeldBack) {
		if !here[rule] {
			missing = append(missing, quoted(rule))
		}
	}
	f.well = "the destination has all of the source's ACLs that the mirror selects, and allows no more"
	f.addRights(diff.Problems)
	if len(missing) > 0 {
		no := f.no
		remedy := "set acls.enabled and acls.writes_at_once to true" + orExclude
		if c := s.Config.ACLs; c.DryRun {
			remedy = "set acls.dry_run to false"
		} else if c.Enabled && c.WritesAtOnce {
			no = f.notYet // a new topic often comes with new rules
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
