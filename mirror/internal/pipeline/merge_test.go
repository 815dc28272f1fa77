package pipeline

import (
	"slices"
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
	const records = 400 // about 40 KB
	p := flowing(t)
	p.ws.Tuning.KeepBatches, p.memory().Limit = false, 1<<30
	list := make([]batchtest.Batch, 30)
	for i := range list {
		list[i] = batchtest.Batch{Base: int64(i) * records, N: records, Pad: 80}
	}
	// refused fetches the backlog, has its first write refused, and returns the size of that.
	refused := func() int {
		p.gathered.Eager = chunks.Compressed
		p.hears(t, 30*records, 30*records, list...)
		for job, ok := p.ws.recoder.next(); ok; job, ok = p.ws.recoder.next() {
			job.run(newRecoders())
		}
		it := p.sends()
		p.answers(it, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code})
		return it.size
	}
	require.InDelta(t, 850<<10, refused(), 60<<10)
	for _, half := range []int{425 << 10, 210 << 10, 105 << 10} {
		require.InDelta(t, half, refused(), 45<<10)
		require.NoError(t, p.Needs().Err)
	}
	require.Equal(t, len(list[0].Bytes()), refused())
	require.Error(t, p.Needs().Err)
}

func TestBatchesThatCompressTooWellAreMeasuredAndStillMerged(t *testing.T) {
	p := flowing(t)
	p.ws.Tuning.KeepBatches, p.memory().Limit = false, 1<<30
	recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
	var records []byte
	for i := range int64(40) {
		b, err := recoder.MergeAs(protocol.CodecZstd, []protocol.Batch{batchtest.Batch{Base: i, N: 1, Pad: 1 << 20}.Bytes()})
		require.NoError(t, err)
		records = append(records, b...)
	}
	for range 2 {
		response := answerOf(40, 40)
		response.RecordBatches = slices.Clone(records)
		p.gets(p.asks(t), response)
		for job, ok := p.ws.recoder.next(); ok; job, ok = p.ws.recoder.next() {
			job.run(newRecoders())
		}
	}
	it := p.sends()
	require.Equal(t, 15, it.merged)
	require.LessOrEqual(t, it.batch.DeclaredPlainSize(), protocol.MaxMergedPlainBytes)
}
