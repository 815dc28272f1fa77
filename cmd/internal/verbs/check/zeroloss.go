package check

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// checkZeroLoss reports the settings that could cause acknowledged records to be lost despite zero_loss. dst may be nil.
func (k *checker) checkZeroLoss(ctx context.Context, m *config.Mirror, src, dst *checkedCluster, selected kadm.TopicDetails) {
	const what = "zero_loss"
	covered := func(expressions ...string) []string {
		s := zeroloss.Select(zeroloss.Settings{Topics: expressions, Include: []string{".*"}})
		return slices.DeleteFunc(selected.Names(), func(name string) bool { return !s.Covers(name) })
	}
	for _, x := range m.ZeroLoss.ProtectedTopics() {
		if len(covered(x)) == 0 {
			k.add(Warn, m.Name, what, "%q matches no mirrored topic, so it protects none yet", x)
		}
	}
	if m.ZeroLoss.Transactions {
		k.checkZeroLossTransactions(ctx, m, src, dst)
	}
	names := covered(m.ZeroLoss.ProtectedTopics()...)
	slices.Sort(names)
	if len(m.ZeroLoss.ProtectedTopics()) > 0 {
		k.checkDurability(ctx, m, src, dst, names)
	}
	if len(names) == 0 {
		return
	}
	k.add(OK, m.Name, what, "it covers %s, for producers with acks=all or acks=1: %v", plural.Of(len(names), "topic"), names)
	if m.Topics.BeginAt.SkipsRecords() {
		k.add(Warn, m.Name, what,
			"topics.begin_at leaves older records out, so a failover's report can't confirm zero loss for such a topic")
	}
	k.checkDirectWriters(ctx, src, names)
}

// checkDirectWriters warns about users who could bypass the fronts and write to the brokers directly. Brokers don't report where a producer
// connects from, so the ACLs are the only evidence that such writes are impossible.
func (k *checker) checkDirectWriters(ctx context.Context, src *checkedCluster, names []string) {
	const what, remedy = "zero_loss", "such records are not protected, so let a firewall or the rules' hosts admit only Lockstep's machines"
	anybody := kadm.NewACLs().Topics().ResourcePatternType(kadm.ACLPatternAny).Allow().AllowHosts("*").Operations()
	found, err := src.adm.DescribeACLs(ctx, anybody)
	var writers []string
	for _, r := range found {
		err = errors.Join(err, r.Err)
		for _, rule := range r.Described {
			// An ACL covers a topic by Kafka's wildcard *, by its exact name, or by a prefix.
			matches := func(name string) bool {
				if rule.Name == "*" || rule.Name == name {
					return true
				}
				return rule.Pattern == kadm.ACLPatternPrefixed && strings.HasPrefix(name, rule.Name)
			}
			if (rule.Operation == kadm.OpWrite || rule.Operation == kadm.OpAll) && slices.ContainsFunc(names, matches) {
				writers = append(writers, rule.Principal)
			}
		}
	}
	slices.Sort(writers)
	switch {
	case errors.Is(err, kerr.SecurityDisabled):
		k.add(Warn, src.where, what, "any producer that reaches the brokers can write past the fronts").
			adviseWith(afterSemicolon, remedy)
	case err != nil:
		k.add(Warn, src.where, what, "the ACLs can't be read, so it is not known who can write past the fronts").
			adviseWith(afterSemicolon, remedy+" (%v)", err)
	case len(writers) > 0:
		k.add(Warn, src.where, what, "%v may write from any host, and so past the fronts", slices.Compact(writers)).
			adviseWith(afterSemicolon, remedy)
	}
}
