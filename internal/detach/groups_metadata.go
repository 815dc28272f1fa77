package detach

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A detach converts each committed offset from Lockstep's numbering to the brokers' numbering, but doesn't change the commit's metadata.
// Some applications list their finished records in that metadata, relative to the offset. Once such an application bypasses Lockstep, it
// would treat the wrong records as finished, and skip them.

// GroupWait identifies a consumer group that should not move to the brokers yet. The group has committed metadata that may refer to offsets
// which the detach changes.
type GroupWait struct {
	Group      string  `json:"group"`
	Partitions []int32 `json:"partitions"`
}

// findGroupWaits lists, in r.GroupWaits, the groups that could skip records if they bypassed Lockstep. A group is listed if one of its
// commits has metadata in an unknown format, and the detach renumbers the records to which that metadata may refer. The callback moved
// reports whether the detach renumbers them.
func (r *Report) findGroupWaits(moved func(group string, partition int32, offset int64) bool) {
	r.GroupWaits = nil
	for _, g := range r.groups {
		w := GroupWait{Group: g.Group}
		for _, p := range slices.Sorted(maps.Keys(g.offsets)) {
			o := g.offsets[p]
			if !translate.ValidAtAnyOffset(o.Metadata) && moved(g.Group, p, o.At) {
				w.Partitions = append(w.Partitions, p)
			}
		}
		if len(w.Partitions) > 0 {
			r.GroupWaits = append(r.GroupWaits, w)
		}
	}
}

// findGroupWaitsSameOffsets lists the groups that could skip records if they bypassed Lockstep, for a topic that was detached while its
// clients kept running. Such a detach renumbers only the records below the partition's entry in r.SameFrom. A commit exactly at that entry
// counts as renumbered too, because the log's former end offset is converted to that offset.
func (r *Report) findGroupWaitsSameOffsets() {
	d := ledger.Detachment{SameOffsetsFrom: r.SameFrom}
	r.findGroupWaits(func(_ string, partition int32, offset int64) bool {
		level := d.SameFrom(partition)
		return level > 0 && offset <= level
	})
}

// findGroupWaitsTranslated lists the groups that could skip records if they bypassed Lockstep, for a topic whose consumers are shut down
// for the detach. A commit's metadata may refer to the records after the committed offset. So the metadata may become wrong if any record
// of the partition gets a different offset. With `detach --rewrite`, that is assumed for every partition.
func (r *Report) findGroupWaitsTranslated(rewrite bool) {
	byGroup := map[string][]*Offset{}
	for _, m := range r.Groups {
		byGroup[m.Group] = m.Offsets
	}
	r.findGroupWaits(func(group string, partition int32, offset int64) bool {
		i := slices.IndexFunc(byGroup[group], func(o *Offset) bool { return o.Partition == partition })
		if i < 0 {
			return false // the group's first commit in this partition was made at the brokers
		}
		o := byGroup[group][i]
		if r.State == ledger.Detached && offset != o.New {
			return false // the group has committed at the brokers since the detach
		}
		return o.New != o.Old || r.scans[partition].shifted || rewrite
	})
}
