package virtual

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// A consumer arrives after a failover. Partition p has p+1 mirrored records and two that were written here.
func TestManyPartitionsCostFewRoundTrips(t *testing.T) {
	const partitions, unsound = 200, 8
	b := newBench(t)
	epochs := kmsg.NewPtrOffsetForLeaderEpochRequest()
	offsets := kmsg.NewPtrListOffsetsRequest()
	epochs.Version = 4
	offsets.Version = 7
	offsets.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "m"}}
	fetch := proxytest.FetchOne(12, "m", [16]byte{}, 0, 1<<20)
	read := fetch.Topics[0].Partitions[0]
	fetch.Topics[0].Partitions = nil
	for p := range int32(partitions) {
		h := proxytest.NewHistory(t, b.Broker.Part("m", p))
		h.Append(int(p)+1, 0)
		h.WriteDirectly(3)
		addEpochPartition(epochs, "m", kmsg.OffsetForLeaderEpochRequestTopicPartition{
			Partition:          p,
			CurrentLeaderEpoch: -1,
			LeaderEpoch:        h.Log.Chain.Newest(),
		})
		offsets.Topics[0].Partitions = append(offsets.Topics[0].Partitions,
			kmsg.ListOffsetsRequestTopicPartition{Partition: p, CurrentLeaderEpoch: -1, Timestamp: protocol.TimestampLatest - int64(p%2)})
		h.FailOverLegacy(0, 100)
		h.Write(2, -1, false)
		b.Mirror("m", p, h.Log)
		if p == unsound {
			h.LoseOnly(2)
			continue
		}
		read.Partition, read.FetchOffset = p, int64(p)+1
		fetch.Topics[0].Partitions = append(fetch.Topics[0].Partitions, read)
	}
	check := func(p int32, code int16, want, got int64) {
		if p == unsound {
			require.Equal(t, retryLater, code)
			return
		}
		require.NoError(t, kerr.ErrorForCode(code), p)
		require.Equal(t, want, got, p)
	}
	for _, a := range respond[*kmsg.OffsetForLeaderEpochResponse](b, epochs).Topics[0].Partitions {
		check(a.Partition, a.ErrorCode, int64(a.Partition)+1, a.EndOffset)
	}
	require.Len(t, b.Broker.Requests, 4)
	for _, a := range respond[*kmsg.ListOffsetsResponse](b, offsets).Topics[0].Partitions {
		check(a.Partition, a.ErrorCode, [2]int64{int64(a.Partition) + 3, 0}[a.Partition%2], a.Offset)
	}
	require.Len(t, b.Broker.Requests, 4+2)
	got := b.fetch(fetch).Topics[0].Partitions
	require.Len(t, got, partitions-1)
	for _, a := range got {
		_, next := readBatches(t, a.RecordBatches)
		check(a.Partition, a.ErrorCode, int64(a.Partition)+3, next)
	}
	require.Len(t, b.Broker.Requests, 4+2+3)
}

func TestASurveyOutlastsOnlyAStopAtItsEnd(t *testing.T) {
	for _, appended := range []int{0, 2} {
		b, h := chainBench(t)
		was := b.View.Partition("m", 0)
		was.Command = &ledger.Command{By: ledger.PreparedOrigin(1, false)}
		r := &logReader{hasBounds: true, prefetchedUnder: was, end: h.Part.End(), leader: h.Part.Epoch}
		if appended > 0 {
			h.Append(appended, 0)
		}
		h.FailOver(0, 0)
		r.dropStaleBounds(b.Mirror("m", 0, h.Log))
		require.Equal(t, appended == 0, r.hasBounds)
	}
}
