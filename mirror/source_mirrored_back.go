package mirror

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// EchoedUpTo reads the ledger of a mirror's source as it was at since or later. The function that it returns tells below which offset
// a partition there is a copy of this destination's. That is math.MaxInt64 while the copy goes on, and 0 if it is no such copy.
// ownEnd is where that partition's log ended before it was cut to become the copy. It is -1 if that has not happened.
func (m *Manager) EchoedUpTo(
	ctx context.Context,
	mirror string,
	since time.Time,
) (func(topic string, partition int32) (upTo, ownEnd int64), error) {
	s := m.source(mirror)
	if s == nil {
		return nil, fmt.Errorf("this instance does not run mirror %s", mirror)
	}
	theirs, _, err := s.sourceView(ctx, since)
	if err == nil && theirs != nil {
		_, err = s.readSince(ctx, theirs, since)
	}
	if err != nil {
		return nil, err
	}
	self := m.self()
	return func(topic string, partition int32) (upTo, ownEnd int64) {
		if theirs == nil {
			return 0, -1 // The source is not behind a Lockstep.
		}
		p := theirs.Partition(topic, partition)
		if p == nil || p.Record == nil {
			return 0, -1 // The source's ledger doesn't know the partition as a copy, or its entry can't be read.
		}
		if p.Record.SourceCluster != self && !slices.Contains(p.Record.Path, self) {
			return 0, -1 // It is no copy of this cluster's partition, not even through other clusters, which Path lists.
		}

		upTo = max(p.Position(), 0)
		ownEnd = -1
		if theirs.Role(p).Follows() {
			upTo = math.MaxInt64
		}
		if p.Record.Cut != nil && !epochstate.Of(p.Record, "").BeforeCut() {
			ownEnd = p.Record.Cut.End
		}
		return upTo, ownEnd
	}, nil
}
