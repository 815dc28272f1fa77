package zeroloss

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

func claimed(token uint64, history string) Entry {
	return Entry{Takeover: &Takeover{Topic: "t", Token: token, History: history}}
}

func wroteAt(token uint64, offset, producer int64) Entry {
	set := producers.Set{producer: {Batches: []producers.Batch{{Offset: offset, Count: 1}}}}
	return Entry{
		Progress: []Progress{{Topic: "t", Token: token, Headers: &Headers{"h", producers.HeaderUpdate{From: offset, Producers: set}}}},
	}
}

func TestHeadersOutliveTheirOwnerButNoCut(t *testing.T) {
	s, k := &State{}, partkey.Of("t", 0)
	s.Apply(1, claimed(1, "h"), wroteAt(1, 0, 7))
	s.Apply(2, claimed(2, "h"), wroteAt(2, 2, 9))
	s.Apply(3, wroteAt(1, 1, 8)) // the former owner wakes up
	require.Len(t, s.SavedHeaders(k, "h"), 3)
	require.Empty(t, s.SavedHeaders(k, "after a cut"))
	s.Apply(4, claimed(3, "after a cut"), wroteAt(2, 3, 9))
	require.Empty(t, s.SavedHeaders(k, "after a cut"))
}

func TestOnlyAnsweredWritersAreForgotten(t *testing.T) {
	const safe = pruneEvery
	s := &State{}
	s.Apply(1, claimed(1, "h"), Entry{Progress: []Progress{{Topic: "t", Token: 1, Safe: safe}}}, wroteAt(1, safe, 0))
	for at := int64(2); at <= 2*maxRecentProducers; at++ {
		s.Apply(at, wroteAt(2, at%safe, at))
	}
	kept := s.SavedHeaders(partkey.Of("t", 0), "h")
	require.Len(t, kept, maxRecentProducers+1)
	require.NotNil(t, kept[0], "its answer is still held")
	require.NotNil(t, kept[2*maxRecentProducers])
}
