package mirror

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// EchoedUpTo finds out which partitions of a mirror's source are copies of this cluster's partitions. It reads the source's ledger at least
// up to the given time. It returns a function that looks up one partition, and has two results:
//
//   - upTo is the offset below which the source's partition is such a copy. It is math.MaxInt64 while the copying goes on, and 0 if the
//     partition is no such copy.
//   - ownEnd is where the source's log ended before it was truncated to become the copy, or -1 if it was not truncated.
func (m *Manager) EchoedUpTo(
	ctx context.Context,
	mirror string,
	since time.Time,
) (func(topic string, partition int32) (upTo, ownEnd int64), error) {
	s := m.mirrorByName(mirror)
	if s == nil {
		return nil, fmt.Errorf("this instance does not run mirror %s", mirror)
	}
	theirs, _, err := s.sourceView(ctx, since)
	if err == nil && theirs != nil {
		_, err = s.syncSourceLedger(ctx, theirs, since)
	}
	if err != nil {
		return nil, err
	}
	self := m.clusterID()
	return func(topic string, partition int32) (upTo, ownEnd int64) {
		if theirs == nil {
			return 0, -1 // The source is not behind a Lockstep.
		}
		p := theirs.Partition(topic, partition)
		if p == nil || p.Record == nil {
			return 0, -1 // The source's ledger doesn't list the partition as a copy, or its entry can't be read.
		}
		if p.Record.SourceCluster != self && !slices.Contains(p.Record.Path, self) {
			// The source's partition is not a copy of this cluster's, not even through the other clusters that Path lists.
			return 0, -1
		}

		upTo = max(p.Position(), 0)
		ownEnd = -1
		if theirs.Role(p).Follows() {
			upTo = math.MaxInt64
		}
		if p.Record.Cut != nil && !epochstate.BookOf(p.Record, "").BeforeCut() {
			ownEnd = p.Record.Cut.End
		}
		return upTo, ownEnd
	}, nil
}
