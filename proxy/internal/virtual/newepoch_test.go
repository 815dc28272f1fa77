package virtual

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// movingView lets the owner go on as soon as a snapshot of the partition was
// taken for the k-th time.
type movingView struct {
	*proxytest.View
	left int
	on   func()
}

func (v *movingView) Partition(t string, p int32) *ledger.Partition {
	now := v.View.Partition(t, p)
	v.left--
	if v.left == 0 {
		v.on()
	}
	return now
}

// H12: a response is made from the ledger's leader epoch history and from the end of the log. Between the two readings, an epoch may be
// added to the history and its records to the log. Those records never count for the epoch before. Otherwise, after an unclean election, a
// client that asks at that moment skips them: to 8 here, where epoch 3 ends at 5 (e2e TestUncleanElection, seldom).
func TestEpochThatComesWhileOneIsAskedFor(t *testing.T) {
	moved := 0
	for k := 1; k <= 12; k++ {
		for _, owner := range []bool{true, false} {
			setup := func() (*bench, *proxytest.History, *movingView) {
				b := newBench(t)
				h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
				h.Append(5, 0)
				view := &movingView{View: b.View}
				b.h.view = view
				publish := func() {
					lp := b.Mirror("m", 0, h.Log)
					if owner {
						lp.Live.Publish(ledger.Tail{
							VEnd:      h.VEnd,
							Position:  h.VEnd,
							PEnd:      h.PEnd,
							EverShown: h.VEnd,
							Sure:      true,
							Gen:       h.Gen(),
							Newest:    h.SourceEpoch,
						})
					} else if lp.Checkpoint == nil {
						lp.Checkpoint = h.Checkpoint()
					}
				}
				publish()
				view.left = k
				view.on = func() {
					moved++
					h.SourceEpoch = 7
					h.Append(3, 0)
					publish()
				}
				return b, h, view
			}
			t.Run(fmt.Sprintf("snapshot %d, owner %v", k, owner), func(t *testing.T) {
				b, _, _ := setup()
				if a := epochEnd(b, 4, 3, -1); a.ErrorCode != retryLater {
					require.Zero(t, a.ErrorCode)
					require.EqualValues(t, 3, a.LeaderEpoch)
					require.EqualValues(t, 5, a.EndOffset)
				}
				b, _, _ = setup()
				if a := offsetsOf(b, 7, -1); a.ErrorCode != retryLater {
					require.Zero(t, a.ErrorCode)
					require.Equal(t, map[int64]int32{5: 3, 8: 7}[a.Offset], a.LeaderEpoch, "at offset %d", a.Offset)
				}
			})
		}
	}
	require.Greater(t, moved, 8, "the owner did go on in the middle of answers")
}
