package attempt

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// without names, sorted, the partitions that a forced switch doesn't wait for. The gates have found them broken before
// the fence, or their stop has failed. A FAILED partition is MIRRORING during each retry, so the gates may miss it.
type without []string

func (w without) has(k partkey.Key) bool {
	if len(w) == 0 {
		return false
	}
	_, found := slices.BinarySearch(w, k.String())
	return found
}

// inTopic reports whether a topic has such a partition. The way back must not take it for safe to cut.
func (w without) inTopic(topic string) bool {
	return slices.ContainsFunc(w, func(name string) bool { return name[:max(strings.LastIndexByte(name, '-'), 0)] == topic })
}

// goWithout adds a partition whose stop has failed.
func (a *arrival) goWithout(k partkey.Key) {
	a.without = slices.Sorted(slices.Values(append(slices.Clone(a.without), k.String())))
}
