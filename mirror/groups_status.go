package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// GroupOptions are a mirror's settings for consumer groups.
type GroupOptions struct {
	Filter   *TopicFilter  // of group names
	Interval time.Duration // between two comparisons of all groups
}

// GroupReason says what became of a group's offset of a partition, or of a whole
// group. Its String is the word in the log, in metrics and in describe.
type GroupReason uint8

// The reasons. All but GroupSynced mean that the source's offset is not committed.
const (
	GroupSynced       = GroupReason(groups.Synced)
	GroupActive       = GroupReason(groups.Active)       // it has members on the destination
	GroupMoved        = GroupReason(groups.Moved)        // a client's commit here is ahead of the source's
	GroupStopped      = GroupReason(groups.Stopped)      // the partition is STOPPED or on the way there: clients write here
	GroupNotReady     = GroupReason(groups.NotReady)     // the partition's end is not known now: being aligned, or recovering
	GroupEpochUnknown = GroupReason(groups.EpochUnknown) // the commit's leader epoch has not been mirrored yet
	GroupEndBehind    = GroupReason(groups.EndBehind)    // the end known here lies below what was committed, and nothing was cut
	GroupNull         = GroupReason(groups.Null)         // the source has an offset of -1, or none any more
	GroupGarbled      = GroupReason(groups.Garbled)      // the source's offset or epoch is invalid
	GroupDenied       = GroupReason(groups.Denied)       // no right to describe the group or topic on the source
	GroupDeniedHere   = GroupReason(groups.DeniedHere)   // no right to read or commit the group on the destination
	GroupNoAnswer     = GroupReason(groups.NoAnswer)     // the source's coordinator can't be asked
	GroupNoAnswerHere = GroupReason(groups.NoAnswerHere) // the destination's coordinator can't be asked
	GroupRefused      = GroupReason(groups.Refused)      // the destination refuses the commit; the error says why
	GroupShare        = GroupReason(groups.Share)        // a cluster can't list or set this share group's offsets
	GroupOutputBehind = GroupReason(groups.OutputBehind) // the offset waits for records that the source had when it was read
	GroupBeforeBegin  = GroupReason(groups.BeforeBegin)  // the offset lies before the copy's start, which is committed instead
)

func (r GroupReason) String() string { return groups.Reason(r).String() }

// GroupStatus is a group's offset of one partition as this instance knows it.
// Partition is -1, and Topic empty, when it stands for a whole group.
type GroupStatus struct {
	Mirror    string
	Group     string
	Topic     string
	Partition int32

	SourceOffset      int64 // -1: none, or not known
	SourceEpoch       int32
	DestinationOffset int64 // -1: none, or not known
	DestinationEpoch  int32
	Lag               int64 // how far the destination's offset trails the end here; -1 if unknown
	Reason            GroupReason
	Error             string
	Since             time.Time // when Reason last changed
	Synced            time.Time // last time in step; zero: never
}

// Groups returns the group offsets for which keep returns true, sorted. It covers only the partitions that this
// instance mirrors.
func (m *Manager) Groups(keep func(mirror, group, topic string) bool) []GroupStatus {
	var out []GroupStatus
	for _, s := range m.sources {
		if s.groups == nil {
			continue
		}
		for _, r := range s.groups.Status(s.o.Name, keep) {
			out = append(out, GroupStatus{
				Mirror:            r.Mirror,
				Group:             r.Group,
				Topic:             r.Topic,
				Partition:         r.Partition,
				SourceOffset:      r.SourceOffset,
				SourceEpoch:       r.SourceEpoch,
				DestinationOffset: r.DestinationOffset,
				DestinationEpoch:  r.DestinationEpoch,
				Lag:               r.Lag,
				Reason:            GroupReason(r.Reason),
				Error:             r.Error,
				Since:             r.Since,
				Synced:            r.Synced,
			})
		}
	}
	slices.SortFunc(out, func(a, b GroupStatus) int {
		return cmp.Or(cmp.Compare(a.Mirror, b.Mirror), cmp.Compare(a.Group, b.Group),
			cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return out
}

// LeavesGroups reports whether a mirror is configured not to sync group offsets.
func (m *Manager) LeavesGroups(mirror string) bool {
	s := m.source(mirror)
	return s != nil && s.groups == nil
}
