package virtual

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// DeleteRecords in a hole of any size moves the start to exactly that offset, so a group that stands there goes on.
func TestDeleteRecordsInAHole(t *testing.T) {
	b, h := stoppedBench(t)
	h.FailBack(12)
	h.Append(2, 1000) // v1012..1013
	h.FailOverLegacy(0, 1)
	h.Write(2, -1, false)
	h.Publish(b.Destination)
	startsAt := func(v int64) {
		t.Helper()
		require.Equal(t, v, offsetsOf(b, 7, protocol.TimestampEarliest).Offset)
		b.st = &ConnState{}
		read := only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, v, 1<<20)))
		require.Zero(t, read.ErrorCode)
		require.Equal(t, v, read.LogStartOffset)
	}

	b.Broker.Deny["m"] = map[int16]int16{protocol.KeyDeleteRecords: kerr.TopicAuthorizationFailed.Code}
	require.Equal(t, kerr.TopicAuthorizationFailed.Code, deleteOne(b, 20).ErrorCode)
	delete(b.Broker.Deny, "m")
	b.ledgerErr = errors.New("no coordinator")
	require.EqualValues(t, retryLater, deleteOne(b, 20).ErrorCode)
	b.ledgerErr = nil
	require.Zero(t, h.Part.Start)
	startsAt(0)

	for _, v := range []int64{20, 600, 1012, 1013, 1015} {
		require.Equal(t, v, deleteOne(b, v).LowWatermark)
		startsAt(v)
		require.Equal(t, v, deleteOne(b, 15).LowWatermark, "a start never goes back")
		startsAt(v)
	}
	require.Len(t, b.View.Notes, 3, "the records tell the other starts")
}

// The start that the records give may lie above a group, which would be reset.
func TestUnreadableTrimShowsNoStart(t *testing.T) {
	b, h := stoppedBench(t)
	h.Publish(b.Destination)
	b.View.Notes = append(b.View.Notes, &ledger.Note{Subject: trimnote.Subject.Name(), ID: "m/0", Value: []byte(`{"later":1}`)})
	require.EqualValues(t, retryLater, offsetsOf(b, 7, protocol.TimestampEarliest).ErrorCode)
	read := only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, 0, 1<<20)))
	require.Zero(t, read.ErrorCode)
	require.EqualValues(t, -1, read.LogStartOffset)
}
