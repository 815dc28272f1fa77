package check

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// maxGroupsChecked limits the number of groups on which the rights are tested.
const maxGroupsChecked = 200

// groupsPolledPerSecond is the number of groups, with 100 partitions each, whose committed offsets the mirror can poll in one second.
const groupsPolledPerSecond = 200

// checkGroups checks that Lockstep's users have the necessary rights on the consumer groups whose offsets are mirrored.
func (k *checker) checkGroups(ctx context.Context, m *config.Mirror, src, dst *checkedCluster) {
	if !m.Groups.Enabled {
		return
	}
	filter, err := mirror.NewTopicFilter(m.Groups.Include, m.Groups.Exclude)
	if err != nil {
		k.add(Fail, m.Name, "groups", "%v", err)
		return
	}
	listed, err := src.adm.ListGroups(ctx)
	if err != nil {
		k.add(Fail, m.Name, "groups", "the source's groups can't be listed: %v", err)
		return
	}
	var names []string
	for _, name := range listed.Groups() {
		if name != mirror.Group && filter.Match(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	all := len(names)
	names = names[:min(all, maxGroupsChecked)]
	k.reportDeniedGroups(m, names, "DESCRIBE", "source", func(name string) error {
		_, err := src.adm.FetchOffsets(ctx, name)
		return err
	})
	if dst != nil {
		k.reportDeniedGroups(m, names, "READ", "destination", func(name string) error { return tryCommitRight(ctx, dst, name) })
	}
	if k.c.TwoWay() {
		k.reportDeniedGroups(m, names, "READ", "source", func(name string) error { return tryCommitRight(ctx, src, name) })
	}
	switch hidden, err := grouprights.Probe(ctx, src.cl, m.Groups.Include); {
	case err != nil:
		const what = "whether the source's user may describe groups"
		k.addUnknown(what, m.Name, "groups", "it is not known "+what+": %v", err)
	case len(hidden) > 0:
		level := Warn
		if all == 0 {
			level = Fail
		}
		p := hidden.Explain(all)
		k.add(level, m.Name, "groups", "%s", p.Cause).adviseWith(afterFullStop, "%s", p.Remedy)
	default:
		k.add(OK, m.Name, "groups", "consumer groups of the source that match: %d", all)
	}
	if all > groupsPolledPerSecond && errors.Is(grouprights.MayFollow(ctx, src.cl), kerr.TopicAuthorizationFailed) {
		k.add(Warn, m.Name, "groups", "%d groups are polled in turn, so their offsets may follow by more than a second", all).
			advise("grant the source's user Read on topic %s", grouprights.OffsetsTopic)
	}
}

// tryCommitRight tests whether the user may commit offsets for a group. It sends a Heartbeat request for an unknown member, which changes
// nothing and needs the same right as a commit.
func tryCommitRight(ctx context.Context, s *checkedCluster, group string) error {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group = group
	req.MemberID = "lockstep-check"
	resp, err := req.RequestWith(ctx, s.cl)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

func (k *checker) reportDeniedGroups(m *config.Mirror, names []string, right, where string, try func(name string) error) {
	denied := make([]bool, len(names))
	var g errgroup.Group
	g.SetLimit(8)
	for i, name := range names {
		g.Go(func() error {
			denied[i] = errors.Is(try(name), kerr.GroupAuthorizationFailed)
			return nil
		})
	}
	_ = g.Wait()
	var which []string
	for i, name := range names {
		if denied[i] {
			which = append(which, name)
		}
	}
	if len(which) > 0 {
		k.add(Fail, m.Name, "rights", "the user lacks %s on consumer groups %v of the "+where, right, which[:min(len(which), 20)]).
			advise("add the ACLs, or exclude them with groups.exclude")
	}
}
