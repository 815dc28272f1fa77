package pipeline

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// BenchmarkWindow takes a response of twelve batches of 25 KB into the queue: directly, and as overlapping transactions through the
// transaction buffer, which copies them twice.
func BenchmarkWindow(b *testing.B) {
	const writers, records = 12, 1300
	for _, txn := range []bool{false, true} {
		b.Run(fmt.Sprint("transactions=", txn), func(b *testing.B) {
			var source []byte
			var end int64
			for i := range int64(writers) {
				source = append(source, batchtest.Batch{Base: end, N: records, PID: i + 1, Txn: txn}.Bytes()...)
				end += records
			}
			for i := int64(0); txn && i < writers; i++ {
				source = append(source, batchtest.Batch{Base: end, N: 1, PID: i + 1, Control: true}.Bytes()...)
				end++
			}
			p := flowing(b)
			p.mergeFailed = true
			buf, a := p.ws.Source.Pool.Get(len(source)), kmsg.NewFetchResponseTopicPartition()
			a.HighWatermark, a.LastStableOffset = end, end
			b.SetBytes(int64(len(source)))
			for b.Loop() {
				a.RecordBatches = append(buf.Empty(), source...)
				p.applyFetchResponse(p.token, fetchSpec{}, &a, buf, time.Now())
				if p.walk.Position != end {
					b.Fatalf("the queue ends at %d, not at %d", p.walk.Position, end)
				}
				p.dropQueue()
				p.setTxnBuffer(nil)
			}
		})
	}
}

// TX-03: what is shown of a last stable offset that stands still.
func TestHeldBack(t *testing.T) {
	p := flowing(t)
	p.trackStall(10, 10)
	require.Nil(t, p.stallStatus())
	p.trackStall(10, 12)
	require.Nil(t, p.stallStatus(), "every transaction does this for a moment")
	p.stall.since = p.stall.since.Add(-stallReportAfter)
	p.trackStall(10, 15)
	require.Equal(t, [2]int64{10, 15}, [2]int64{p.stallStatus().Offset, p.stallStatus().HighWatermark})
	p.SetBlockingTxns(nil, errors.New("no right"))
	require.Equal(t, "no right", p.Snapshot().Stall.Error)
	p.trackStall(11, 15)
	require.Nil(t, p.stallStatus(), "it went on")
	p.stall.since = p.stall.since.Add(-stallReportAfter)
	p.trackStall(-1, 15)
	require.Nil(t, p.stallStatus(), "a source without last stable offsets")
}

func TestAnOpenTransactionWaitsInTheWindow(t *testing.T) {
	p := flowing(t)
	p.hears(t, 3, 1, batchtest.Batch{N: 1})
	p.hears(t, 3, 1, batchtest.Batch{Base: 1, N: 1, PID: 7, Txn: true}, batchtest.Batch{Base: 2, N: 1})
	p.lands(p.sends(), 0)
	require.Nil(t, p.sends(), "nothing is sent from the transaction's first record on")
	s := p.Snapshot()
	require.Equal(t, []int64{1, 1, 3}, []int64{s.Tail.Position, s.DurableEnd, s.FetchedEnd})

	p.Halt()
	left, err := p.Leftover(t.Context(), txnbuffer.Start{Offset: 1, Floor: 1}, true)
	require.NoError(t, err)
	require.Equal(t, &Leftover{End: 3, Open: []epoch.Txn{{Producer: 7, First: 1}}, Whole: true}, left)
	p.Advance(Done{FailedOver: true})
	require.False(t, p.Snapshot().TxnBuffer.Open)
	require.Zero(t, p.memory().TxnBuffers.Used())
}
