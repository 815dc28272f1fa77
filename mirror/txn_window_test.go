package mirror

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// BenchmarkWindow takes an answer of twelve batches of 25 KB into the queue: directly, and as overlapping transactions
// through the window, which copies them twice.
func BenchmarkWindow(b *testing.B) {
	const writers, records = 12, 1300
	for _, txn := range []bool{false, true} {
		b.Run(fmt.Sprint("transactions=", txn), func(b *testing.B) {
			var source []byte
			var end int64
			for i := range int64(writers) {
				source, end = append(source, rawBatch{base: end, n: records, pid: i + 1, txn: txn}.bytes()...), end+records
			}
			for i := int64(0); txn && i < writers; i++ {
				source, end = append(source, rawBatch{base: end, n: 1, pid: i + 1, control: true}.bytes()...), end+1
			}
			p := runningPartition(b)
			p.unmerged = true
			buf, a := p.eng.Source.Pool.Get(len(source)), kmsg.NewFetchResponseTopicPartition()
			a.HighWatermark, a.LastStableOffset = end, end
			b.SetBytes(int64(len(source)))
			for b.Loop() {
				a.RecordBatches = append(buf.Empty(), source...)
				if p.took(p.token, fetchSpec{}, &a, buf, time.Now()); p.walk.Position != end {
					b.Fatalf("the queue ends at %d, not at %d", p.walk.Position, end)
				}
				p.dropQueue()
				p.setWindow(nil)
			}
		})
	}
}
