package virtual

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// retainedLog mirrors offsets 0 to 204 in five generations; retention took 0 to 9.
func retainedLog(t *testing.T) (*bench, *proxytest.History) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	for range 4 {
		for range 10 {
			h.Append(5, 0)
		}
		h.TakeOver()
	}
	h.Append(5, 0)
	h.DeleteBelow(10)
	b.Mirror("m", 0, h.Log).Checkpoint = h.Checkpoint()
	return b, h
}

func fromRack(b *bench, rack string, offset int64) kmsg.FetchResponseTopicPartition {
	q := proxytest.FetchOne(12, "m", [16]byte{}, offset, 1<<20)
	q.Rack = rack
	return only(b.t, b.fetch(q))
}

// offsetsBetween reads as a consumer does, and wants progress from every Fetch.
func offsetsBetween(b *bench, rack string, from, to int64) (offsets []int64) {
	b.t.Helper()
	for from < to {
		a := fromRack(b, rack, from)
		require.Zero(b.t, a.ErrorCode)
		require.EqualValues(b.t, -1, a.PreferredReadReplica)
		recs, next := readBatches(b.t, a.RecordBatches)
		require.Greater(b.t, next, from)
		for _, r := range recs {
			if r.V >= from && r.V < to {
				offsets = append(offsets, r.V)
			}
		}
		from = next
	}
	return offsets
}

func TestFollowerServesRecords(t *testing.T) {
	b, h := retainedLog(t)
	h.Part.Follower = true
	require.Len(t, offsetsBetween(b, "near", 52, 205), 153)

	b.st = &ConnState{}
	h.Part.Truncate(3) // it lags behind the checkpoint
	require.Equal(t, []int64{60, 61}, offsetsBetween(b, "near", 60, 62))
}

func TestFollowerLeavesVerdictsToTheLeader(t *testing.T) {
	for _, offset := range []int64{3, 203, 999} {
		b, h := retainedLog(t)
		h.Part.Follower = true
		h.Part.Truncate(3)
		a := fromRack(b, "near", offset)
		require.Zero(t, a.ErrorCode, offset)
		require.EqualValues(t, 2, a.PreferredReadReplica, offset)
	}
}

func TestFollowerOfAStoppedPartition(t *testing.T) {
	b, h := retainedLog(t)
	h.FailOverLegacy(1, 10)
	h.Publish(b.Destination)
	h.Part.Follower = true
	require.Len(t, offsetsBetween(b, "near", 200, 205), 5)
	require.EqualValues(t, 2, fromRack(b, "near", 205).PreferredReadReplica, "only the leader can vouch for the hole")
	h.Write(2, -1, false)
	require.Equal(t, []int64{206, 207}, offsetsBetween(b, "near", 206, 208))
}

func TestLeaderKeepsAClientThatCameBack(t *testing.T) {
	b, h := retainedLog(t)
	h.Part.Preferred, b.Broker.ByRack = 3, true
	require.EqualValues(t, 3, fromRack(b, "near", 50).PreferredReadReplica)
	require.Len(t, offsetsBetween(b, "near", 50, 200), 150)
	b.pass(stayWithLeader)
	require.EqualValues(t, 3, fromRack(b, "near", 200).PreferredReadReplica)
	require.Equal(t, kerr.OffsetOutOfRange.Code, fromRack(b, "near", 3).ErrorCode)
}

func TestLookupsUnderASelectorThatIgnoresRacks(t *testing.T) {
	b, h := retainedLog(t)
	h.Part.Preferred = 3
	require.EqualValues(t, 10, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
}

func TestLateRemoteReadIsNoEnd(t *testing.T) {
	for _, local := range []int64{200, 205} { // 205: nothing is left in the local log
		b, h := retainedLog(t)
		h.Part.EmptyBelow = local
		require.Equal(t, retryLater, offsetsOf(b, 7, protocol.TimestampEarliest).ErrorCode)
		require.Equal(t, retryLater, offsetsOf(b, 7, 1).ErrorCode)
		require.Equal(t, retryLater, fromRack(b, "", 60).ErrorCode)

		h.Part.RemoteDelayMillis = 400
		require.EqualValues(t, 10, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
		require.EqualValues(t, 10, offsetsOf(b, 7, 1).Offset)
		require.Zero(t, fromRack(b, "", 60).ErrorCode) // the look-up uses up this request's wait
		require.Len(t, offsetsBetween(b, "", 60, 205), 145)
	}
}

func TestLocalRecordsNeedNoRemoteRead(t *testing.T) {
	b, h := retainedLog(t)
	h.Append(5, 0)
	h.Append(5, 0)
	h.Publish(b.Destination)
	h.Part.EmptyBelow = 200
	began := b.now
	require.Len(t, offsetsBetween(b, "", 205, 215), 10)
	require.Equal(t, began, b.now)
}

func TestCleanedTailIsAnEnd(t *testing.T) {
	b, h := retainedLog(t)
	h.Part.Batches = append(h.Part.Batches[:len(h.Part.Batches)-1], proxytest.Dense(t, 205, 1, 1))
	h.Part.HW = 205
	began := b.now
	a := fromRack(b, "", 202)
	require.Zero(t, a.ErrorCode)
	require.Empty(t, a.RecordBatches)
	require.Equal(t, 500*time.Millisecond, b.now.Sub(began))
}

func TestThrottledLookupWaitsAsTold(t *testing.T) {
	b, _ := retainedLog(t)
	until, early := b.now.Add(3*time.Second), 0
	b.Broker.Throttle = func() int32 {
		if !b.now.Before(until) {
			return 0
		}
		early++
		return int32(until.Sub(b.now).Milliseconds())
	}
	require.Equal(t, []int64{50}, offsetsBetween(b, "", 50, 51))
	require.Equal(t, 1, early)
	require.Equal(t, until, b.now)
}

func TestLongThrottleGoesToTheClient(t *testing.T) {
	b, _ := retainedLog(t)
	asked := 0
	b.Broker.Throttle = func() int32 { asked++; return 40_000 }
	q := proxytest.FetchOne(12, "m", [16]byte{}, 50, 1000)
	q.SessionEpoch = sessionEpochInitial
	require.Equal(t, &kmsg.FetchResponse{Version: 12, ThrottleMillis: 40_000}, b.fetch(q))
	require.Equal(t, 1, asked)
	require.Empty(t, b.st.sessions)
	require.Equal(t, retryLater, offsetsOf(b, 7, 1).ErrorCode)

	b.Broker.Throttle = nil
	require.Equal(t, []int64{50}, offsetsBetween(b, "", 50, 51))
}

// emptied is what Kafka 4's cleaner leaves of a batch without surviving records.
func emptied(b protocol.Batch) protocol.Batch {
	b = slices.Clone(b[:protocol.BatchHeaderSize])
	binary.BigEndian.PutUint32(b[8:], protocol.BatchHeaderSize-12)
	binary.BigEndian.PutUint32(b[57:], 0)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

func TestReadersPassAnEmptiedBatch(t *testing.T) {
	records := [][]int64{{1, 3}, {6, 8}, {11, 13}}
	for gone := range records {
		b := newBench(t)
		h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
		for range records {
			h.Time += 100
			h.AppendHoles(0, 4, 1, 3)
		}
		h.Part.Batches[gone] = emptied(h.Part.Batches[gone])
		b.Mirror("m", 0, h.Log).Checkpoint = h.Checkpoint()
		left := slices.Concat(slices.Delete(slices.Clone(records), gone, gone+1)...)
		for from := range int64(15) {
			b.st = &ConnState{}
			want := slices.DeleteFunc(slices.Clone(left), func(v int64) bool { return v < from })
			require.ElementsMatch(t, want, offsetsBetween(b, "", from, 15), "batch %d is empty, reading from %d", gone, from)
		}
		require.EqualValues(t, 15, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
		require.Equal(t, left[0], offsetsOf(b, 7, 1).Offset)
		require.Equal(t, left[3], offsetsOf(b, 7, protocol.TimestampMax).Offset)
	}
}

func TestReaderPassesAFinalMarkerAtOnce(t *testing.T) {
	b, h := retainedLog(t)
	h.FailOverLegacy(1, 10)
	h.Publish(b.Destination)
	began := b.now
	require.Len(t, offsetsBetween(b, "", 10, 206), 195)
	require.Equal(t, began, b.now)
	require.Equal(t, 500*time.Millisecond, b.run(proxytest.FetchOne(12, "m", [16]byte{}, 206, 1000)).took, "at the end it waits")
}

func TestWaitingReaderNoticesTheFailover(t *testing.T) {
	b, h := retainedLog(t)
	b.View.Partition("m", 0).Record.State = epoch.StateStopping
	b.onWait = func() {
		b.onWait = nil
		h.FailOverLegacy(1, 10)
		h.Publish(b.Destination)
	}
	q := proxytest.FetchOne(12, "m", [16]byte{}, 205, 1000)
	q.MaxWaitMillis = 15_000
	require.Equal(t, blockedPause, b.run(q).took)
}

func TestMergedBatchesAreShownWithTheirOwnAppendTimes(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	var parts []protocol.Batch
	for n := range int64(3) {
		part := proxytest.Dense(t, 2*n, 2, 1000+n)
		part.RestoreLogAppend(2*n, 0)
		parts = append(parts, part)
	}
	merged, err := protocol.NewRecoder(1<<20).MergeSparseAs(protocol.CodecNone, parts)
	require.NoError(t, err)
	h.Put(merged, 0, 6, epoch.FlagRenumbered|epoch.FlagLogAppend)
	b.Mirror("m", 0, h.Log)
	rest := only(t, b.fetch(proxytest.FetchOne(11, "m", [16]byte{}, 3, 1<<20))).RecordBatches
	for _, want := range parts[1:] {
		var got protocol.Batch
		got, rest, err = protocol.NextBatch(rest)
		require.NoError(t, err)
		require.True(t, got.LogAppendTime())
		require.Equal(t, []int64{
			want.BaseOffset(), want.NextOffset(), want.MaxTimestamp(),
		}, []int64{got.BaseOffset(), got.NextOffset(), got.MaxTimestamp()})
	}
	require.Empty(t, rest)
}
