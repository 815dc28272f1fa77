package virtual

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// A reader crosses a hidden range that is larger than one request may read (and buffer) in several requests. Each request continues where
// the last one ended.
func TestM3LargeHiddenZone(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	h.Append(2, 0)
	h.Time = 5000
	big := proxytest.Batch(t, 0, 0, proxytest.Record{Time: 9000, Value: strings.Repeat("x", 1<<20)})
	for range 40 {
		h.Part.Put(append([]byte(nil), big...))
	}
	h.Append(3, 0)
	b.Mirror("m", 0, h.Log)

	tries := 0
	for {
		tries++
		require.Less(t, tries, 6)
		a := offsetsOf(b, 7, 4000)
		if a.ErrorCode == 0 {
			require.EqualValues(t, 2, a.Offset)
			break
		}
		require.Equal(t, retryLater, a.ErrorCode)
	}
	require.Greater(t, tries, 1)
	require.LessOrEqual(t, b.mostBodies, 2, "answers are given back while a look-up goes on")
	b.Broker.Reads = 0
	require.EqualValues(t, 2, offsetsOf(b, 7, 4001).Offset)
	require.Less(t, b.Broker.Reads, 10)

	b.h.indexes = indexCache{} // another instance
	pos, rounds := int64(0), 0
	for pos < 5 {
		rounds++
		require.Less(t, rounds, 12)
		b.Broker.Requests = nil
		p := only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, pos, 1<<20)))
		require.Zero(t, p.ErrorCode)
		require.Less(t, len(b.Broker.Requests), 40, "what one request reads is bounded")
		if _, next := readBatches(t, p.RecordBatches); next >= 0 {
			pos = next
		}
	}
	require.Greater(t, rounds, 2)
	require.LessOrEqual(t, b.mostBodies, 3)
}

// Finding a virtual offset in a long log takes few reads: guesses from stamps,
// then halving; and next to none the second time.
func TestLookUpsAreShort(t *testing.T) {
	b := newBench(t)
	h := proxytest.NewHistory(t, b.Broker.Part("m", 0))
	rnd := rand.New(rand.NewPCG(1, 2))
	for i := range 5000 {
		h.Append(1+rnd.IntN(5), int64(rnd.IntN(3)))
		if i%50 == 17 {
			h.WriteDirectly(1 + rnd.IntN(20))
		}
	}
	b.Mirror("m", 0, h.Log)
	most, total := 0, 0
	for range 200 {
		r := h.Visible[rnd.IntN(len(h.Visible))]
		b.st = &ConnState{}
		b.Broker.Reads = 0
		recs, _ := readBatches(t, only(t, b.fetch(proxytest.FetchOne(12, "m", [16]byte{}, r.V, 100))).RecordBatches)
		require.NotEmpty(t, recs)
		require.LessOrEqual(t, recs[0].V, r.V)
		most, total = max(most, b.Broker.Reads), total+b.Broker.Reads
	}
	t.Logf("reads per look-up: %d in all, %d at most", total/200, most)
	require.Less(t, most, 40)
	require.Less(t, total, 200*16)

	// A reader that goes on where it was needs no look-up: one read a request,
	// or two when the first meets nothing but foreign batches.
	b.st = &ConnState{}
	pos := int64(0)
	for i := range 50 {
		b.Broker.Reads = 0
		q := proxytest.FetchOne(12, "m", [16]byte{}, pos, 2000)
		_, next := readBatches(t, only(t, b.fetch(q)).RecordBatches)
		pos = next
		if i > 0 {
			require.LessOrEqual(t, b.Broker.Reads, 2)
		}
	}
	for _, q := range b.Broker.Requests {
		if q, ok := q.(*kmsg.FetchRequest); ok {
			require.LessOrEqual(t, q.MaxBytes, int32(8<<20))
		}
	}
}
