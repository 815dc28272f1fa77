package gates

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
)

// GroupsCompared is the highest number of groups whose offsets a check compares. It keeps the check short on a cluster with very many
// groups. The switch itself compares all groups.
const GroupsCompared = 1000

// activeGroups returns the groups whose members read the mirror's topics on a cluster. It includes groups that the mirror doesn't select.
func (s *checker) activeGroups(ctx context.Context, c *cluster) ([]groupmove.Group, error) {
	return c.activeGroups.Get(ctx, func() ([]groupmove.Group, error) {
		return groupmove.ActiveReaders(ctx, c.cl, func(name string) bool {
			return name != ledger.Group && (c == s.src || !s.Seats.Vacant(name))
		}, s.Topic)
	})
}

func (s *checker) copiesGroup(group string) bool {
	return s.Group != nil && group != ledger.Group && s.Group(group)
}

func namesOf(groups []groupmove.Group, keep func(groupmove.Group) bool) (names []string) {
	for _, g := range groups {
		if keep(g) {
			names = append(names, quoted(g.Name))
		}
	}
	return names
}

func (s *checker) checkGroups(ctx context.Context, f *findings) {
	reading, err := s.activeGroups(ctx, s.src)
	if err != nil {
		f.requestFailed("which groups read on the source", err, f.suggestCheck())
	}
	left := namesOf(reading, func(g groupmove.Group) bool { return !s.copiesGroup(g.Name) })
	startOver := "the consumers of " + some("group", left) + " would lose their offsets"
	switch {
	case s.Group == nil && len(left) > 0:
		f.refuse(startOver, "set groups.enabled to true")
		return
	case s.Group == nil:
		f.warn("the mirror carries no group's offsets over", "set groups.enabled to true")
		return
	case len(left) > 0:
		f.warn(startOver, "select every group that uses the front with groups.include and groups.exclude")
	}
	listed, err := s.src.adm.ListGroups(ctx)
	if err != nil {
		f.refuse(fmt.Sprintf("the source does not list its groups (%v)", err), f.suggestCheck())
		return
	}
	names := slices.DeleteFunc(listed.Groups(), func(name string) bool { return !s.copiesGroup(name) })
	s.checkHiddenGroups(ctx, f, len(names))
	if len(names) > GroupsCompared {
		f.warn(fmt.Sprintf("only %d of %d groups were compared", GroupsCompared, len(names)),
			"run "+s.command(f, "groups sync --all")+", which compares all")
		names = names[:GroupsCompared]
	}
	compared := func(name string) bool {
		_, found := slices.BinarySearch(names, name)
		return found
	}
	s.compareOffsets(ctx, f, compared, groupmove.ShareGroups(listed, compared), reading)
	s.checkRefusedOffsets(f, compared)
}

func (s *checker) checkHiddenGroups(ctx context.Context, f *findings, visible int) {
	const remedy = "grant the source's user Describe on the groups, or narrow groups.include to what its ACLs cover"
	switch hidden, err := grouprights.Probe(ctx, s.Source, s.Config.Groups.Include); {
	case err != nil:
		f.requestFailed("whether the source hides groups", err, f.suggestCheck())
	case len(hidden) > 0 && visible == 0:
		f.refuse("the source hides its groups from Lockstep, so consumers would lose their offsets", remedy)
	case len(hidden) > 0:
		f.notKnown("whether Lockstep sees all groups",
			"the source may hide some groups from Lockstep, whose consumers would lose their offsets", remedy)
	}
}

// skippedRecords adds up the records that consumer groups would skip after a switch, and lists those groups for a gate's message.
type skippedRecords struct {
	groups  []string
	records int64
}

func (k *skippedRecords) add(group string, records int64) {
	k.groups = append(k.groups, group)
	k.records += records
}

func (k *skippedRecords) String() string {
	names := make([]string, len(k.groups))
	for i, name := range k.groups {
		names[i] = quoted(name)
	}
	return some("group", names) + " " + groupreport.WouldSkip(k.records)
}

// compareOffsets finds the groups whose offsets on the destination would still be wrong after the switch has copied the offsets a last
// time. It is normal that a group's offsets on the destination are a little behind.
func (s *checker) compareOffsets(ctx context.Context, f *findings, group func(string) bool, shares []string, reading []groupmove.Group) {
	// The destination is read first, so that a commit between the two reads can't make the destination appear to be ahead.
	dstOffsets, dstErr := groupmove.Committed(ctx, s.Destination, group, s.Topic)
	srcOffsets, err := groupmove.Committed(ctx, s.Source, group, s.Topic)
	err = cmp.Or(dstErr, err)
	if err != nil {
		f.refuse(fmt.Sprintf("the groups can't be compared (%v)", err), f.suggestCheck())
		return
	}
	var starts kadm.Offsets // the copies' log start offsets; the mirror raises a lower committed offset to the log start
	for _, p := range s.parts {
		if p.Record != nil {
			starts.AddOffset(p.Topic, p.Partition, p.Record.Log.Start, -1)
		}
	}
	dstActive, _ := s.activeGroups(ctx, s.dst) // checkMembers reports the error
	copies := map[partkey.Key]*groupreport.Copies{}
	copied := func(name string, o kadm.Offset) bool {
		// copied reports whether the group's offset on the destination was committed by Lockstep, not by a client. If such an offset is too
		// high, the switch rewinds it.
		k := partkey.Of(o.Topic, o.Partition)
		if _, read := copies[k]; !read {
			copies[k] = groupreport.ReadCopies(s.Ledger, o.Topic, o.Partition)
		}
		return copies[k].Has(name) && !groupmove.ContainsGroup(dstActive, name)
	}
	dstShares, srcShares := s.shareStarts(ctx, f, shares, copied)
	maps.Copy(dstOffsets, dstShares)
	maps.Copy(srcOffsets, srcShares)
	var absent, blocked []string
	var skipping, ahead, early skippedRecords
	for name, offsets := range srcOffsets {
		lacks := false
		behind := false
		skipped := int64(0)
		missed := int64(0)
		offsets.Each(func(o kadm.Offset) {
			point, unread := beginnote.Local.Shared(s.Ledger, o.Topic)
			err = cmp.Or(err, unread)
			if start := starts[o.Topic][o.Partition].At; 0 <= o.At && o.At < start && start == point.Offset(o.Partition) {
				missed += start - o.At
			}
			h, committedOnDst := dstOffsets[name].Lookup(o.Topic, o.Partition)
			n := h.At - max(o.At, starts[o.Topic][o.Partition].At)
			// Only mirrored partitions are compared below, because Lockstep never rewinds a group's offset in any other partition.
			_, mirrored := starts.Lookup(o.Topic, o.Partition)

			// The destination has no offset for the group, or a lower offset than the source, so the switch must still commit one. The
			// destination's brokers refuse that commit while the group has members on the destination.
			lowerOnDst := !committedOnDst || n < 0
			if mirrored && o.At >= 0 && lowerOnDst {
				behind = true
			}

			// A partition that the mirror has yet to set up can't have an offset on the destination.
			lacks = lacks || (!committedOnDst && !s.isNewPartition(o.Topic, o.Partition))

			// If the destination's offset is higher than the source's, consumers would skip the records in between after a switch. That
			// doesn't apply to an offset that Lockstep itself has committed (copied), because the switch sets it back.
			higherOnDst := committedOnDst && n > 0
			if higherOnDst && mirrored && !copied(name, o) {
				skipped += n
			}
		})
		if missed > 0 {
			early.add(name, missed)
		}
		switch {
		case skipped > 0 && groupmove.ContainsGroup(dstActive, name) && !groupmove.ContainsGroup(reading, name):
			ahead.add(name, skipped)
		case skipped > 0:
			skipping.add(name, skipped)
		case behind && groupmove.ContainsGroup(dstActive, name) && !groupmove.ContainsGroup(reading, name):
			// The group has members only on the destination, and they block the commit of the source's offsets. A group with members on
			// both clusters is left to checkMembers.
			blocked = append(blocked, quoted(name))
		case lacks:
			absent = append(absent, quoted(name))
		}
	}
	f.okText = "the offsets of " + plural.Of(len(srcOffsets), "group") + " are on the destination"
	if skipping.records > 0 {
		first := ""
		if slices.ContainsFunc(skipping.groups, func(name string) bool { return groupmove.ContainsGroup(dstActive, name) }) {
			// the brokers refuse to rewind a group that has members
			first = "end its members on the destination, and then "
		}
		f.refuse(skipping.String()+", since a client has committed further on the destination",
			f.commands.Sprintf("%srun %s, or list groups that have moved for good in groups.exclude",
				first, groupreport.RewindCommand(s.Mirror, skipping.groups)))
	}
	if err != nil {
		f.refuse(fmt.Sprintf("it is not known whether groups stand before topics.begin_at (%v)", err),
			"ask an instance of the newest release")
	}
	if len(blocked) > 0 {
		f.refuse("the destination has members of "+some("group", blocked)+", so it can't take the source's newer offsets",
			"end those members, or list groups that have moved for good in groups.exclude; killed members stay until their session timeout")
	}
	if early.records > 0 {
		f.refuse(early.String()+" before topics.begin_at",
			"run its consumers on the source until they have read them, or list it in groups.exclude")
	}
	if ahead.records > 0 {
		f.warn(ahead.String()+", but its members on the destination have read them",
			"list groups that have moved for good in groups.exclude")
	}
	if len(absent) > 0 {
		f.warn("some offsets of "+some("group", absent)+" have not arrived yet",
			"if that lasts, ask "+s.command(f, "groups sync --all")+" why")
	}
}

func (s *checker) checkRefusedOffsets(f *findings, group func(string) bool) {
	var refused []string
	for _, g := range s.Groups(func(m, name, _ string) bool { return m == s.Mirror && group(name) }) {
		if g.State == control.GroupDeniedAtDestination || g.State == control.GroupRefused {
			refused = append(refused, quoted(g.Group))
		}
	}
	if len(refused) > 0 {
		f.refuse("the destination refuses the offsets of "+some("group", refused), "ask "+s.command(f, "describe --groups")+" why")
	}
}

func (s *checker) checkMembers(ctx context.Context, f *findings) {
	dstGroups, dstErr := s.activeGroups(ctx, s.dst)
	srcGroups, err := s.activeGroups(ctx, s.src)
	err = cmp.Or(dstErr, err)
	if err != nil {
		f.requestFailed("which groups have members", err, f.suggestCheck())
	}
	f.okText = "no group has members on both clusters"
	if both := namesOf(dstGroups, func(g groupmove.Group) bool {
		return s.copiesGroup(g.Name) && groupmove.ContainsGroup(srcGroups, g.Name)
	}); len(both) > 0 {
		f.refuse("both clusters have members of "+some("group", both)+", so the last offsets can't be written",
			"end the destination's members; killed ones stay until their session timeout")
	}
	if only := namesOf(dstGroups, func(g groupmove.Group) bool {
		return s.copiesGroup(g.Name) && !groupmove.ContainsGroup(srcGroups, g.Name)
	}); len(only) > 0 {
		f.warn("the destination already has members of "+some("group", only)+", whose offsets don't follow the source",
			"list groups that have moved for good in groups.exclude")
	}
	if err == nil {
		s.countMembers(srcGroups)
	}
}
