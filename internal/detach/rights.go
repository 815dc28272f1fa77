package detach

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// checkRights adds an obstacle for each right that the detach will need and that Lockstep's user lacks. Consumers are down during a detach,
// so a missing right must not be discovered half-way. The rights to read need no check, because the command has already used them.
func (s *Session) checkRights(ctx context.Context, r *Report, rewrite bool) error {
	needs := map[string][]kadm.ACLOperation{s.view.Name(): {kmsg.ACLOperationWrite}, r.Topic: {kmsg.ACLOperationRead}}
	if rewrite {
		needs[r.Topic] = append(needs[r.Topic], kmsg.ACLOperationWrite, kmsg.ACLOperationDelete, kmsg.ACLOperationAlterConfigs)
	}
	md, err := ask.MetadataQuery{Topics: []string{s.view.Name(), r.Topic}, Rights: true}.Send(ctx, s.cl)
	if err := cmp.Or(err, md.TopicErr()); err != nil {
		return err
	}
	for _, t := range md.Topics.Sorted() {
		if lacks := brokerprobe.MissingRights(t, needs[t.Topic]...); lacks != "" {
			r.addObstacle("Lockstep's user lacks %s on topic %s: grant that", lacks, t.Topic)
		}
	}
	for _, m := range r.Groups {
		if slices.Contains(s.o.SkipGroups, m.Group) {
			continue
		}
		switch err := brokerprobe.Group(ctx, s.cl, m.Group); {
		case errors.Is(err, kerr.GroupAuthorizationFailed):
			r.addObstacle("Lockstep's user lacks READ on group %s, which a commit needs: grant that", problem.Quoted(m.Group))
		case err != nil:
			return err
		}
	}
	if !rewrite && !r.KeepsOffsets {
		return nil
	}
	err = brokerprobe.Transaction(ctx, s.cl, ledger.TransactionalIDPrefix+"check")
	if errors.Is(err, kerr.TransactionalIDAuthorizationFailed) {
		r.addObstacle("Lockstep's user lacks WRITE on transactional ids with the prefix %q: grant that", ledger.TransactionalIDPrefix)
		return nil
	}
	return err
}

// checkConfigs has the brokers validate the changes that `detach --rewrite` will make to the topic's configs.
func (s *Session) checkConfigs(ctx context.Context, r *Report, conf configs) {
	original, err := s.originalConfigs(ctx, r.Topic, conf)
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed) && len(r.Obstacles) > 0: // checkRights has already reported the missing right
	case err != nil:
		r.addObstacle("%v; without a rewrite, %s changes no configs", err, problem.Run("detach --as-is --topic", r.Topic))
	case !conf.canPad(original):
		r.Warnings = append(r.Warnings, "the brokers refuse a small segment.bytes, so the copy shares a segment with the old log: "+
			"until retention or compaction has replaced that segment, a look-up by time may find nothing")
	}
}
