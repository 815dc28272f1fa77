package pipeline

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// One round trip carries nearly all that a topic takes by default. A topic that takes less still gets merged batches.
func TestMergedBatchesForAFarDestinationShrinkUntilTheyFit(t *testing.T) {
	const records = 2000 // about 40 KB
	p := flowing(t)
	p.ws.Tuning.KeepBatches, p.memory().Limit = false, 1<<30
	list := make([]batchtest.Batch, 30)
	for i := range list {
		list[i] = batchtest.Batch{Base: int64(i) * records, N: records}
	}
	// refused fetches the backlog, has its first write refused, and returns the size of that.
	refused := func() int {
		p.gathered.Eager = chunks.Compressed
		p.hears(t, 30*records, 30*records, list...)
		for job, ok := p.ws.recoder.next(); ok; job, ok = p.ws.recoder.next() {
			job.run(protocol.NewRecoder(protocol.DefaultMaxOut))
		}
		it := p.sends()
		p.answers(it, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code})
		return it.size
	}
	require.InDelta(t, 900<<10, refused(), 100<<10)
	require.InDelta(t, chunks.MergeMax, refused(), 64<<10)
	require.NoError(t, p.Needs().Err)
	require.Equal(t, len(list[0].Bytes()), refused())
	require.Error(t, p.Needs().Err)
}
