package writeback

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/test/histories"
)

// The writer may commit exactly where no transaction is written in part. Transactions that share id and epoch across
// partitions can't be told apart, and count as one.
func TestH20NoCommitSplitsATransaction(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		var all []Record
		var u AtomicUnits
		for partition := range rapid.Int32Range(1, 3).Draw(t, "partitions") {
			commits := map[int64]int64{}
			for offset := range rapid.Int64Range(0, 12).Draw(t, "records") {
				r := Record{Record: &kgo.Record{Topic: "t", Partition: partition, Offset: offset}}
				if id := rapid.Int64Range(0, 5).Draw(t, "producer"); id > 0 {
					if commits[id] == 0 || rapid.Bool().Draw(t, "begins") {
						commits[id] = 100 + offset
					}
					r.Producer = &Producer{ID: id, Commit: commits[id]}
				}
				all = append(all, r)
				u.Add(r)
			}
		}
		together := func(a, b Record) bool {
			switch {
			case !a.transactional() || !b.transactional() || a.Producer.ID != b.Producer.ID:
				return false // They are not in transactions of one producer.
			case a.Producer.Commit == b.Producer.Commit:
				return true // One marker commits both.
			}
			// All transactions of a producer count as one if it has written to several partitions.
			return slices.ContainsFunc(all, func(c Record) bool {
				return c.transactional() && c.Producer.ID == a.Producer.ID && c.Partition != a.Partition
			})
		}
		p, stretch := newUnitTracker(&u), 0
		for i, r := range all {
			p.advance(r)
			split := slices.ContainsFunc(all[:i+1], func(a Record) bool {
				return slices.ContainsFunc(all[i+1:], func(b Record) bool { return together(a, b) })
			})
			require.Equal(t, split, len(p.open) > 0, "after record %d", i)
			stretch += r.size()
			if split {
				require.Greater(t, u.maxTxnBytes(), int64(stretch))
			} else {
				stretch = 0
			}
		}
	})
}
