package translate

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The log has holes between batches and inside them, hidden batches, a closed native span and a level. At every offset, a reader must get
// the same next record on both sides.
func TestEveryOffsetNamesTheSameRecord(t *testing.T) {
	c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...))
	require.NoError(t, err)
	defer cl.Close()
	ctx, random := t.Context(), rand.New(rand.NewPCG(1, 2))
	var vs, ps []int64 // of the records shown
	var v, p int64
	write := func(records int, gen int16) {
		b := protocol.Batch(content.BatchOf(0, 1, 0, slices.Repeat([]string{"k=" + strings.Repeat("x", 5000)}, records)...))
		deltas, stamp := []int64{0, 1, 2, 3}[:records], protocol.Stamp{V: v, Gen: gen}
		if records == 4 {
			b, err = protocol.NewRecoder(protocol.DefaultMaxOut).Thin(b, func(r protocol.RecordView) bool { return r.OffsetDelta%3 == 0 })
			require.NoError(t, err)
			b, err = protocol.Densify(b, false, protocol.DefaultMaxOut)
			require.NoError(t, err)
			deltas, stamp.Flags = []int64{0, 3}, epoch.FlagRenumbered
		}
		if gen > 0 {
			require.NoError(t, b.WriteStamp(stamp))
		}
		_, err := content.Produce(ctx, c.ListenAddrs()[0], "t", 0, b)
		require.NoError(t, err)
		for i, delta := range deltas {
			if gen != 9 {
				vs, ps = append(vs, v+delta), append(ps, p+int64(i))
			}
		}
		p += int64(len(deltas))
		if gen != 9 {
			v += int64(records)
		}
	}
	for range 60 {
		write(3, 9)
	}
	l := &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Mirrored, Gen: 1, PStart: p}}}
	for range 40 {
		v += random.Int64N(3)
		write(1+random.IntN(4), 1)
		if random.IntN(8) == 0 {
			write(2, 9)
		}
	}
	next := func(offsets []int64, at int64) int { i, _ := slices.BinarySearch(offsets, at); return i }
	everyOffset := func() {
		part := Partition{Client: cl, Topic: "t", Log: l}
		for at := range p + 1 {
			there, err := part.ToBrokers(ctx, at)
			require.NoError(t, err)
			require.Equal(t, next(vs, at), next(ps, there), "virtual offset %d became %d", at, there)
			here, err := part.FromBrokers(ctx, at)
			require.NoError(t, err)
			require.Equal(t, next(ps, at), next(vs, here), "the brokers' offset %d became %d", at, here)
			require.True(t, there <= p && here <= v, "offset %d became %d or %d, beyond the ends", at, there, here)
		}
	}
	live := p
	write(2, 9)
	l.Spans[0].PEnd = -1
	everyOffset() // while the mirrored span is open
	l.Spans[0].PEnd = live
	v++
	l.Spans = append(l.Spans, epoch.Span{Kind: epoch.Native, VStart: v, PStart: p, PEnd: -1})
	write(3, 0)
	l, err = l.Level(p, nil)
	require.NoError(t, err)
	v = p
	write(2, 0)
	everyOffset()
}
