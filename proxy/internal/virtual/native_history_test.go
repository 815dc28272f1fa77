package virtual

import (
	"encoding/binary"
	"slices"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// Histories with native spans: what clients write while the partition is STOPPED, what the destination loses of it, and the failback.

// drawNative is one step of a STOPPED partition.
func drawNative(t *rapid.T, h *proxytest.History) {
	switch rapid.IntRange(0, 9).Draw(t, "native op") {
	case 0, 1, 2:
		h.Write(rapid.IntRange(1, 4).Draw(t, "n"), -1, false)
	case 3, 4:
		h.Transact(rapid.Bool().Draw(t, "abort"), rapid.SliceOfN(rapid.IntRange(1, 3), 1, 3).Draw(t, "sizes")...)
	case 5:
		if len(h.InFlight) > 0 {
			gens := slices.Sorted(func(yield func(int16) bool) {
				for g := range h.InFlight {
					if !yield(g) {
						return
					}
				}
			})
			h.LandDelayed(rapid.SampledFrom(gens).Draw(t, "gen"), rapid.IntRange(1, 3).Draw(t, "n"))
			h.UpdateEnd()
		}
	case 6:
		h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
	case 7:
		h.LoseNative(rapid.IntRange(1, 5).Draw(t, "lost"))
	case 8:
		h.FailBack(rapid.SampledFrom(h.TruncationPoints()).Draw(t, "cut"))
	case 9:
		h.FailBack(h.VEnd)
	}
}

// drawLater goes on with a STOPPED partition, without anything that its owner
// would have to rule on.
func drawLater(t *rapid.T, h *proxytest.History) {
	for range rapid.IntRange(1, 6).Draw(t, "later") {
		h.Time += rapid.Int64Range(-50, 100).Draw(t, "dt")
		switch rapid.IntRange(0, 3).Draw(t, "later op") {
		case 0, 1:
			h.Write(rapid.IntRange(1, 4).Draw(t, "n"), -1, false)
		case 2:
			h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
		case 3:
			if n := h.Losable(); n > 0 {
				h.LoseOnly(rapid.IntRange(1, n).Draw(t, "lost"))
				require.False(t, h.Lost)
			}
		}
	}
}

// committed is what a read_committed consumer, as Java's, keeps of a response.
func committed(t require.TestingT, recs []proxytest.VisibleRecord, p kmsg.FetchResponseTopicPartition) (out []proxytest.VisibleRecord) {
	aborted := slices.Clone(p.AbortedTransactions)
	slices.SortFunc(aborted, func(a, b kmsg.FetchResponseTopicPartitionAbortedTransaction) int {
		return int(a.FirstOffset - b.FirstOffset)
	})
	gone := map[int64]bool{}
	records := p.RecordBatches
	for len(records) > 0 {
		b, rest, err := protocol.NextBatch(records)
		require.NoError(t, err)
		records = rest
		for len(aborted) > 0 && aborted[0].FirstOffset <= b.NextOffset()-1 {
			gone[aborted[0].ProducerID] = true
			aborted = aborted[1:]
		}
		switch {
		case b.IsControl():
			require.NoError(t, protocol.Records(b, func(r protocol.RecordView) bool {
				if binary.BigEndian.Uint16(r.Key[2:]) == 0 { // an abort
					delete(gone, b.ProducerID())
				}
				return true
			}))
		case b.IsTransactional() && gone[b.ProducerID()]:
		default:
			for _, r := range recs {
				if r.Batch == b.BaseOffset() {
					out = append(out, r)
				}
			}
		}
	}
	return out
}
