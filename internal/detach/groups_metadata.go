package detach

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A detach translates a commit's offset, and leaves its metadata as it is. If that metadata counts from the offset, the
// application takes other records for done at the brokers, and skips them.

// GroupWait is a group whose commits have metadata that may not hold at the brokers.
type GroupWait struct {
	Group      string  `json:"group"`
	Partitions []int32 `json:"partitions"`
}

// findGroupWaits names the groups that have committed unknown metadata with an offset for which moved returns true.
func (r *Report) findGroupWaits(moved func(group string, partition int32, offset int64) bool) {
	r.GroupWaits = nil
	for _, g := range r.groups {
		w := GroupWait{Group: g.Group}
		for _, p := range slices.Sorted(maps.Keys(g.offsets)) {
			o := g.offsets[p]
			if !translate.HoldsAtAnyOffset(o.Metadata) && moved(g.Group, p, o.At) {
				w.Partitions = append(w.Partitions, p)
			}
		}
		if len(w.Partitions) > 0 {
			r.GroupWaits = append(r.GroupWaits, w)
		}
	}
}

// findGroupWaitsAtLevel is for a topic that is detached with its offsets. The level itself counts as moved, because the
// end of the old offsets is stored as that.
func (r *Report) findGroupWaitsAtLevel() {
	d := ledger.Detachment{SameOffsetsFrom: r.SameFrom}
	r.findGroupWaits(func(_ string, partition int32, offset int64) bool {
		level := d.SameFrom(partition)
		return level > 0 && offset <= level
	})
}

// findGroupWaitsInMoves is for a topic that gets other offsets. A commit that keeps its offset counts as moved if the
// records behind it don't keep theirs, and a rewrite moves them all.
func (r *Report) findGroupWaitsInMoves(rewrite bool) {
	moves := map[string][]*Offset{}
	for _, m := range r.Groups {
		moves[m.Group] = m.Offsets
	}
	r.findGroupWaits(func(group string, partition int32, offset int64) bool {
		i := slices.IndexFunc(moves[group], func(o *Offset) bool { return o.Partition == partition })
		if i < 0 {
			return false // its first commit was at the brokers
		}
		o := moves[group][i]
		if r.State == ledger.Detached && offset != o.New {
			return false // it has committed at the brokers since
		}
		return o.New != o.Old || r.surveys[partition].shifted || rewrite
	})
}
