package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// H13, H15, M23: while a compacted topic is mirrored anew, groups' offsets are limited to the visible log. Replacing the log doesn't count
// as a truncation.
func TestH15GroupsWhileMirroredAnew(t *testing.T) {
	commit := func(at int64, e int32) groups.Offset { return groups.Offset{At: at, Epoch: e} }
	for name, stop := range map[string]bool{"switched": false, "stopped before that": true} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := shadowed(t, 6, 4)
				b.phys.hook(func(_ partkey.Key, _ *fakeLog, x protocol.Batch) (int16, bool) {
					if s, _ := x.ReadStamp(); s.V == 2 && b.rec().Shadow != nil && !b.rec().Shadow.Local {
						return 7, true // REQUEST_TIMED_OUT: not before this is over
					}
					return 0, false
				})
				var part groups.Partition
				var at groups.Bounds
				var cycle int32
				look := func(end int64) { // what was appended is shown before its response has come
					t.Helper()
					eventually(t, "bounds", func() (ok bool) {
						var why groups.Reason
						at, why = b.eng.Partition("t", 0).GroupBounds()
						return why == 0 && at.End == end
					})
					cycle++
					part.Update(at, 0, cycle)
				}
				decide := func(src, dst groups.Offset) groups.Offset {
					d := groups.Decide(src, dst, nil, &at, part.LowestTruncation(cycle-1, dst))
					if !d.Commit {
						return dst
					}
					return d.To
				}
				stays := func() {
					t.Helper()
					for _, e := range []int32{-1, 0} {
						require.EqualValues(t, 3, decide(commit(3, e), commit(3, e)).At)
						require.EqualValues(t, 3, decide(commit(1, e), commit(3, e)).At, "it has moved here")
						require.EqualValues(t, 3, decide(commit(-1, -1), commit(3, e)).At)
					}
				}
				look(6)
				stays()
				uncleanElection(a, 4, 9)
				a.write(1)
				b.meta()
				eventually(t, "begun", func() bool { return b.rec().Shadow != nil && b.rec().State == epoch.StateMirroring })
				look(4)
				stays()
				require.Equal(t, commit(4, 0), decide(commit(5, 0), commit(5, 0)), "above the cut")
				require.EqualValues(t, 4, decide(commit(-1, -1), commit(5, -1)).At)
				require.Equal(t, commit(2, 0), decide(commit(2, 0), commit(1, 0)), "as ever")
				look(4)
				stays()
				if stop {
					b.stopped()
					b.want(epoch.StateMirroring) // all is copied once more
					eventually(t, "begun again", func() bool { return b.rec().Shadow != nil && b.rec().State == epoch.StateMirroring })
					look(4)
					stays()
				}
				b.phys.hook(nil)
				b.shows("0(0) 1(0) 2(0) 3(0) 4(9)")
				eventually(t, "switched", func() bool { return b.rec().Shadow == nil })
				look(5)
				stays()
				require.EqualValues(t, 5, decide(commit(5, 9), commit(4, 0)).At)
				require.EqualValues(t, 5, decide(commit(-1, -1), commit(5, -1)).At)
			})
		})
	}
}
