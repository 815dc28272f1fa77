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

// shareStarts returns the share groups' start offsets on both clusters, translated to the offsets that clients see. It leaves out the
// offsets that it can't compare, and adds the reason to f. A start offset that Lockstep itself has copied is treated as equal to the
// source's, which saves a search in the log.
func (s *checker) shareStarts(
	ctx context.Context,
	f *findings,
	names []string,
	copied func(group string, o kadm.Offset) bool,
) (dstStarts, srcStarts groupmove.Offsets) {
	if len(names) == 0 {
		return nil, nil
	}
	var dstFailed map[string]error
	if s.dst.offer.Has(kmsg.AlterShareGroupOffsets) {
		dstStarts, dstFailed = groupmove.ShareStarts(ctx, s.Destination, names, s.Topic)
	}
	srcStarts, failed := groupmove.ShareStarts(ctx, s.Source, names, s.Topic)
	s.warnOfUnreadGroups(f, s.src, failed, "where the source has %s", "Describe")
	s.warnOfUnreadGroups(f, s.dst, dstFailed, "where the destination has %s", "Describe", "Read")
	maps.DeleteFunc(srcStarts, func(name string, _ kadm.Offsets) bool { return dstFailed[name] != nil })
	if len(srcStarts) > 0 && !s.dst.offer.Has(kmsg.AlterShareGroupOffsets) {
		names = slices.Collect(maps.Keys(srcStarts))
		for i, name := range names {
			names[i] = quoted(name)
		}
		f.refuse("the destination can't take the offsets of "+some("share group", names),
			"upgrade it to Kafka 4.2.1 or later, or list them in groups.exclude")
		return nil, nil
	}
	s.dropUnstarted(ctx, f, dstStarts, srcStarts)
	own := groupmove.Offsets{}
	for name, starts := range dstStarts {
		var due kadm.Offsets
		starts.KeepFunc(func(o kadm.Offset) bool { return o.At >= 0 })
		starts.Each(func(o kadm.Offset) {
			if theirs, ok := srcStarts[name].Lookup(o.Topic, o.Partition); ok && copied(name, o) {
				starts[o.Topic][o.Partition] = theirs
			} else if ok {
				due.Add(o)
			}
		})
		own[name] = due
	}
	if err := own.Translate(ctx, s.Destination, s.logOf); err != nil {
		f.requestFailed("where share groups stand on the destination", err, f.suggestCheck())
		return nil, nil
	}
	for name, starts := range own {
		starts.Each(func(o kadm.Offset) { dstStarts[name][o.Topic][o.Partition] = o })
	}
	return dstStarts, srcStarts
}

// dropUnstarted removes from srcStarts the start offsets that need not be compared with the destination's. It removes only offsets of -1,
// which mean that the share group has not begun to read the partition.
//
// A -1 is kept if the group begins at the log's end (share.auto.offset.reset), and has no start offset on the destination. The mirror must
// then still set that offset.
func (s *checker) dropUnstarted(ctx context.Context, f *findings, dstStarts, srcStarts groupmove.Offsets) {
	failed := map[string]error{}
	for name, starts := range srcStarts {
		var queried, atEnd bool
		starts.KeepFunc(func(o kadm.Offset) bool {
			switch h, ok := dstStarts[name].Lookup(o.Topic, o.Partition); {
			case o.At >= 0:
				return true // Keep the offset, because the source has a start to compare.
			case ok && h.At >= 0:
				return false // Drop the offset, because the destination already has a start, and the mirror doesn't need to set one.
			}

			if !queried {
				atEnd, failed[name] = sharereset.AtEnd(ctx, s.Source, name)
			}
			queried = true
			return atEnd
		})
	}
	s.warnOfUnreadGroups(f, s.src, failed, "whether %s would skip the first records of idle partitions", "DescribeConfigs")
}

// warnOfUnreadGroups warns of the share groups for which a request to a cluster has failed. The argument what describes the missing
// information, and has a %s for the groups' names.
func (s *checker) warnOfUnreadGroups(f *findings, c *cluster, failed map[string]error, what string, operations ...string) {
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
			s.Comparer.GrantGroups(c.name, groups, operations...))
	}
	if len(others) > 0 {
		f.requestFailed(about(others), cause, f.suggestCheck())
	}
}

func (s *checker) logOf(topic string, partition int32) *epoch.Log {
	if p := s.entries[partitionName(topic, partition)]; p != nil {
		return p.Log
	}
	return nil
}
