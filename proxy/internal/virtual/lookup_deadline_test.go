package virtual

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// shortestTimeout is what franz-go allows a request. Other clients allow more.
const shortestTimeout = 10 * time.Second

// offsetOrError is one partition's result, reduced to the offset that matters.
type offsetOrError struct {
	partition int32
	code      int16
	offset    int64
}

// fetchNext reads the partitions from offset 2, and gives the offset behind each one's records.
func fetchNext(b *bench, partitions []int32) (out []offsetOrError) {
	q := proxytest.FetchOne(12, "m", [16]byte{}, 2, 1<<20)
	read := q.Topics[0].Partitions[0]
	q.Topics[0].Partitions = nil
	for _, read.Partition = range partitions {
		q.Topics[0].Partitions = append(q.Topics[0].Partitions, read)
	}
	for _, a := range b.fetch(q).Topics[0].Partitions {
		_, next := readBatches(b.t, a.RecordBatches)
		out = append(out, offsetOrError{a.Partition, a.ErrorCode, next})
	}
	return out
}

func listEnds(b *bench, partitions []int32) (out []offsetOrError) {
	q := kmsg.NewPtrListOffsetsRequest()
	q.Version, q.Topics = 7, []kmsg.ListOffsetsRequestTopic{{Topic: "m"}}
	for _, p := range partitions {
		q.Topics[0].Partitions = append(q.Topics[0].Partitions,
			kmsg.ListOffsetsRequestTopicPartition{Partition: p, CurrentLeaderEpoch: -1, Timestamp: protocol.TimestampLatest})
	}
	for _, a := range respond[*kmsg.ListOffsetsResponse](b, q).Topics[0].Partitions {
		out = append(out, offsetOrError{a.Partition, a.ErrorCode, a.Offset})
	}
	return out
}

// epochEnds asks where epoch 3 ends.
func epochEnds(b *bench, partitions []int32) (out []offsetOrError) {
	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	q.Version = 4
	for _, p := range partitions {
		addEpochPartition(q, "m", kmsg.OffsetForLeaderEpochRequestTopicPartition{Partition: p, CurrentLeaderEpoch: -1, LeaderEpoch: 3})
	}
	for _, a := range respond[*kmsg.OffsetForLeaderEpochResponse](b, q).Topics[0].Partitions {
		out = append(out, offsetOrError{a.Partition, a.ErrorCode, a.EndOffset})
	}
	return out
}

func deleteBelowTwo(b *bench, partitions []int32) (out []offsetOrError) {
	q := kmsg.NewPtrDeleteRecordsRequest()
	q.Version, q.Topics = 2, []kmsg.DeleteRecordsRequestTopic{{Topic: "m"}}
	for _, p := range partitions {
		q.Topics[0].Partitions = append(q.Topics[0].Partitions, kmsg.DeleteRecordsRequestTopicPartition{Partition: p, Offset: 2})
	}
	for _, a := range respond[*kmsg.DeleteRecordsResponse](b, q).Topics[0].Partitions {
		out = append(out, offsetOrError{a.Partition, a.ErrorCode, a.LowWatermark})
	}
	return out
}

// A client names 1,000 partitions of a distant broker. It gets each result before its timeout, in the bench's virtual time, and asks again
// for the partitions that were put off.
func TestManyLookupsAtADistantBroker(t *testing.T) {
	for name, c := range map[string]struct {
		ask     func(*bench, []int32) []offsetOrError
		stopped bool
		want    int64
	}{
		"Fetch":                {ask: fetchNext, want: 5},
		"ListOffsets":          {ask: listEnds, want: 5},
		"OffsetForLeaderEpoch": {ask: epochEnds, want: 2},
		"DeleteRecords":        {ask: deleteBelowTwo, stopped: true, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			b.roundTrip = 30 * time.Millisecond
			var open []int32
			for p := range int32(1000) {
				h := proxytest.NewHistory(t, b.Broker.Part("m", p))
				h.Append(2, 0)
				h.SourceEpoch = 5
				h.Append(3, 0)
				state := epoch.StateMirroring
				if c.stopped {
					h.FailOverLegacy(0, 100)
					state = epoch.StateStopped
				}
				b.Mirror("m", p, h.Log).Record.State = state
				open = append(open, p)
			}
			requests := 0
			for ; len(open) > 0; requests++ {
				began, asked := b.now, len(open)
				answers := c.ask(b, open)
				require.Less(t, b.now.Sub(began), shortestTimeout)
				require.Len(t, answers, asked, "Java drops a full answer that leaves a partition out")
				open = nil
				for _, a := range answers {
					if a.code == retryLater {
						open = append(open, a.partition)
						continue
					}
					require.NoError(t, kerr.ErrorForCode(a.code), a.partition)
					require.Equal(t, c.want, a.offset, a.partition)
				}
				require.Less(t, len(open), asked)
			}
			require.Greater(t, requests, 1, "the look-ups fit into one request, so nothing was put off")
		})
	}
}

// The first partition waits for remote storage in vain, for all the time that a request has.
func TestAFailingLookupLeavesTimeForTheOthers(t *testing.T) {
	b := newBench(t)
	for p := range int32(2) {
		h := proxytest.NewHistory(t, b.Broker.Part("m", p))
		h.Append(2, 0)
		h.Append(3, 0)
		b.Mirror("m", p, h.Log)
	}
	b.Broker.Part("m", 0).EmptyBelow = 4
	began := b.now
	got := fetchNext(b, []int32{0, 1})
	require.Greater(t, b.now.Sub(began), fetchLookupTime)
	require.Equal(t, retryLater, got[0].code)
	require.Equal(t, offsetOrError{partition: 1, offset: 5}, got[1])
}
