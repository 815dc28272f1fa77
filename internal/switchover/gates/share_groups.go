package gates

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/groups/sharereset"
)

// shareStarts returns where share groups start on both clusters, at the offsets that clients see. It leaves out what it
// can't compare, and says why. A start that is Lockstep's copy counts as the source's, which spares a look into the log.
func (s *survey) shareStarts(
	ctx context.Context,
	f *findings,
	names []string,
	copied func(group string, o kadm.Offset) bool,
) (here, there groupmove.Offsets) {
	if len(names) == 0 {
		return nil, nil
	}
	var failedHere map[string]error
	if s.dst.offer.Has(kmsg.AlterShareGroupOffsets) {
		here, failedHere = groupmove.ShareStarts(ctx, s.Destination, names, s.Topic)
	}
	there, failed := groupmove.ShareStarts(ctx, s.Source, names, s.Topic)
	s.unread(f, s.src, failed, "where the source has %s", "Describe")
	s.unread(f, s.dst, failedHere, "where the destination has %s", "Describe", "Read")
	maps.DeleteFunc(there, func(name string, _ kadm.Offsets) bool { return failedHere[name] != nil })
	if len(there) > 0 && !s.dst.offer.Has(kmsg.AlterShareGroupOffsets) {
		names = slices.Collect(maps.Keys(there))
		for i, name := range names {
			names[i] = quoted(name)
		}
		f.no("the destination can't take the offsets of "+some("share group", names),
			"upgrade it to Kafka 4.2.1 or later, or list them in groups.exclude")
		return nil, nil
	}
	s.dropUnstarted(ctx, f, here, there)
	own := groupmove.Offsets{}
	for name, starts := range here {
		var due kadm.Offsets
		starts.KeepFunc(func(o kadm.Offset) bool { return o.At >= 0 })
		starts.Each(func(o kadm.Offset) {
			if theirs, ok := there[name].Lookup(o.Topic, o.Partition); ok && copied(name, o) {
				starts[o.Topic][o.Partition] = theirs
			} else if ok {
				due.Add(o)
			}
		})
		own[name] = due
	}
	if err := own.Translate(ctx, s.Destination, s.logOf); err != nil {
		f.unknown("where share groups stand on the destination", err, f.askCheck())
		return nil, nil
	}
	for name, starts := range own {
		starts.Each(func(o kadm.Offset) { here[name][o.Topic][o.Partition] = o })
	}
	return here, there
}

// dropUnstarted removes the source's share-partition start offsets that need no comparison. A start of -1 means that the group has not
// begun to read the partition. If such a group begins at the log's end (share.auto.offset.reset), the mirror sets that end as its start on
// the destination. So a -1 is kept only while that is still to be done.
func (s *survey) dropUnstarted(ctx context.Context, f *findings, here, there groupmove.Offsets) {
	failed := map[string]error{}
	for name, starts := range there {
		var asked, atEnd bool
		starts.KeepFunc(func(o kadm.Offset) bool {
			switch h, ok := here[name].Lookup(o.Topic, o.Partition); {
			case o.At >= 0:
				return true // Keep it, because the source has a start to compare.
			case ok && h.At >= 0:
				return false // Drop it, because the destination has a start already, and the mirror has nothing left to put there.
			}

			if !asked {
				atEnd, failed[name] = sharereset.AtEnd(ctx, s.Source, name)
			}
			asked = true
			return atEnd
		})
	}
	s.unread(f, s.src, failed, "whether %s would skip the first records of idle partitions", "DescribeConfigs")
}

// unread warns of share groups about which a cluster has not answered. what has a place for their names.
func (s *survey) unread(f *findings, c *cluster, failed map[string]error, what string, operations ...string) {
	var denied, groups, others []string
	var cause error
	for _, name := range slices.Sorted(maps.Keys(failed)) {
		switch err := failed[name]; {
		case errors.Is(err, kerr.GroupAuthorizationFailed):
			denied = append(denied, quoted(name))
			groups = append(groups, name)
		case err != nil:
			others = append(others, quoted(name))
			cause = err
		}
	}
	about := func(names []string) string { return strings.Replace(what, "%s", some("share group", names), 1) }
	if len(denied) > 0 {
		f.notKnown(about(denied), "it is not known "+about(denied)+", because Lockstep's user lacks a right on the "+c.name,
			s.Parity.GrantGroups(c.name, groups, operations...))
	}
	if len(others) > 0 {
		f.unknown(about(others), cause, f.askCheck())
	}
}

func (s *survey) logOf(topic string, partition int32) *epoch.Log {
	if p := s.entries[partitionName(topic, partition)]; p != nil {
		return p.Log
	}
	return nil
}
