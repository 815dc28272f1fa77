package engine

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// H25: a batch that has landed without a response is not written again, so each record keeps its offset at the brokers.
func TestH25LandedBatchIsKept(t *testing.T) {
	for name, x := range map[string]struct {
		code             int16
		elected, lagging bool
	}{
		"a timeout":                    {code: kerr.RequestTimedOut.Code},
		"a broken connection":          {code: -1},
		"a new leader that has it":     {code: kerr.NotLeaderForPartition.Code, elected: true},
		"followers that lack it still": {code: kerr.RequestTimedOut.Code, lagging: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newRig(t, 1)
				r.write(0, rawBatch{base: 0, n: 2}, rawBatch{base: 2, n: 3}, rawBatch{base: 5, n: 1})
				var writes, looks atomic.Int32
				r.dst.onProduce = func(_ partkey.Key, l *fakeLog, b protocol.Batch) (int16, bool) {
					if writes.Add(1) != 2 {
						return 0, false
					}
					l.land(b)
					if x.elected {
						l.epoch++
					}
					if x.lagging {
						l.lagging = 3
					}
					return x.code, true
				}
				// The followers catch up only after more looks than one try of a recovery takes.
				r.dst.listed = func(*kmsg.ListOffsetsRequest) {
					if writes.Load() > 2 || (writes.Load() == 2 && looks.Add(1) > 7) {
						r.dst.with("t", 0, func(l *fakeLog) { l.lagging = 0 })
					}
				}
				r.start()
				eventually(t, "the write", func() bool { return writes.Load() >= 2 })
				r.meta()
				r.reached(0, 6)
				r.same(0)
				r.dst.with("t", 0, func(l *fakeLog) {
					require.Len(t, l.batches, 3)
					for _, b := range l.batches {
						require.Equal(t, b.BaseOffset(), logread.Header(b).V)
					}
				})
			})
		})
	}
}
