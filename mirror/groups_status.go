package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// GroupOptions are a mirror's settings for copying the committed offsets of consumer groups.
type GroupOptions struct {
	Filter   *TopicFilter  // selects groups by name
	Interval time.Duration // the time between two comparisons of all groups
}

// GroupReason says whether a consumer group's offset was copied to the destination, and if not, why. It applies to one partition or to a
// whole group. String returns the word that the log, the metrics and `lockstep describe` show.
type GroupReason uint8

// The values of [GroupReason]. All but GroupSynced mean that the source's offset is not committed on the destination.
const (
	GroupSynced       = GroupReason(groups.Synced)
	GroupActive       = GroupReason(groups.HasMembers)             // the group has members on the destination
	GroupMoved        = GroupReason(groups.ClientCommitted)        // a client has committed a higher offset on the destination
	GroupStopped      = GroupReason(groups.Stopped)                // the partition has failed over or is failing over, so clients write to it
	GroupNotReady     = GroupReason(groups.NotReady)               // the copy's end is unknown during LOG_ALIGNMENT or a recovery
	GroupEpochUnknown = GroupReason(groups.EpochUnknown)           // the commit's leader epoch has not been mirrored yet
	GroupEndBehind    = GroupReason(groups.EndBehind)              // the copy is not yet known to reach the committed offset
	GroupNull         = GroupReason(groups.NoSourceOffset)         // the source's offset is -1, or no longer exists
	GroupGarbled      = GroupReason(groups.InvalidOffset)          // the source's offset or epoch is invalid
	GroupDenied       = GroupReason(groups.SourceDenied)           // no right to describe the group or topic on the source
	GroupDeniedHere   = GroupReason(groups.DestinationDenied)      // no right to read or commit the group on the destination
	GroupNoAnswer     = GroupReason(groups.SourceUnavailable)      // the source's coordinator can't be queried
	GroupNoAnswerHere = GroupReason(groups.DestinationUnavailable) // the destination's coordinator can't be queried
	GroupRefused      = GroupReason(groups.Refused)                // the destination refuses the commit; the error says why
	GroupShare        = GroupReason(groups.ShareUnsupported)       // a cluster can't list or set this share group's offsets
	GroupOutputBehind = GroupReason(groups.OutputBehind)           // the copy still lacks records that the source had when the offset was read
	GroupBeforeBegin  = GroupReason(groups.BeforeBegin)            // the offset is below the copy's start, so that start is committed instead
)

func (r GroupReason) String() string { return groups.Reason(r).String() }

// GroupStatus reports a consumer group's committed offset for one partition on both clusters, and whether this instance has copied it. If
// the status applies to a whole group, Partition is -1 and Topic is empty.
type GroupStatus struct {
	Mirror    string
	Group     string
	Topic     string
	Partition int32

	SourceOffset      int64 // -1: none, or not known
	SourceEpoch       int32
	DestinationOffset int64 // -1: none, or not known
	DestinationEpoch  int32
	Lag               int64 // how far DestinationOffset is behind the copy's end; -1 if unknown
	Reason            GroupReason
	Error             string
	Since             time.Time // when Reason last changed
	Synced            time.Time // when the offset was last in sync; zero if never
}

// Groups returns the group offsets for which keep returns true, sorted. It covers only the partitions that this
// instance mirrors.
func (m *Manager) Groups(keep func(mirror, group, topic string) bool) []GroupStatus {
	var out []GroupStatus
	for _, s := range m.mirrors {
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
	s := m.mirrorByName(mirror)
	return s != nil && s.groups == nil
}
