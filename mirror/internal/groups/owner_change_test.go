package groups

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The partition goes to another owner and comes back, and no look has seen it gone. By then the source is lost.
func TestAnOwnerThatComesBackSetsNoGroupBack(t *testing.T) {
	for _, between := range []string{"two cycles", "a look and its commit"} {
		bubble.Sub(t, "between "+between, func(t *bubble.T) {
			r := newGroupRig(t, 1, "t")
			var tenure atomic.Int64
			r.s.o.OwnershipSeq = func(partkey.Key) int64 { return tenure.Load() }
			r.bounds("t", 0, func(b *Bounds) { b.End, b.Position = 400, 400 })
			r.commit(r.a, "g", "t", 0, 500, 0)
			r.cycle()
			at, _ := r.here("g", "t", 0)
			require.EqualValues(t, 400, at)

			r.src.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
				r.src.KeepControl()
				return nil, errors.New("the source is lost"), true
			})
			r.bounds("t", 0, func(b *Bounds) { b.End, b.Position = 1000, 1000 })
			if between == "two cycles" {
				tenure.Add(1)
			}
			r.s.updatePartitions()
			if between != "two cycles" {
				tenure.Add(1)
			}
			r.commit(r.b, "g", "t", 0, 700, 0) // by the other owner
			if g := r.s.groups["g"]; g != nil {
				g.entries[0].sourceMoved = true // it had read 500 as a move
				r.s.apply(t.Context(), []string{"g"}, syncPass{scope: isMirrored})
			}
			at, _ = r.here("g", "t", 0)
			require.EqualValues(t, 700, at)
		})
	}
}
