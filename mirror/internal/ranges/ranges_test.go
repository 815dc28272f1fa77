package ranges

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// log responds as a broker does: from the batch that has the offset or follows it, with the first batch whole and the last cut off.
type log struct {
	data    []byte
	at      []int // where each batch begins, and the last one ends
	next    []int64
	segment int // a response ends with its segment, which has so many batches
}

// maker returns a batch's size, its offsets, and the missing ones before it. part says how much of the log lies before.
type maker func(rnd *rand.Rand, part float64) (size, offsets, hole int)

func (l *log) fill(rnd *rand.Rand, batch maker) {
	*l = log{data: l.data, at: []int{0}, segment: l.segment}
	header := batchtest.Batch{N: 1}.Bytes()[:61]
	for at, next := 0, int64(0); at < len(l.data)-2<<20; {
		size, offsets, hole := batch(rnd, float64(at)/float64(len(l.data)))
		b := l.data[at:]
		copy(b, header)
		binary.BigEndian.PutUint64(b, uint64(next)+uint64(hole))
		binary.BigEndian.PutUint32(b[8:], uint32(size-12))
		binary.BigEndian.PutUint32(b[23:], uint32(offsets-1))
		at, next = at+size, next+int64(hole+offsets)
		l.at, l.next = append(l.at, at), append(l.next, next)
	}
}

func (l *log) fetch(offset int64, maxBytes int) []byte {
	i := sort.Search(len(l.next), func(i int) bool { return l.next[i] > offset })
	end := l.at[min((i/l.segment+1)*l.segment, len(l.next))]
	return l.data[l.at[i]:min(max(l.at[i]+maxBytes, l.at[i+1]), end)]
}

// read responds to the ranges in a random order. It returns the ends of the batches that were taken, and the share of bytes fetched twice.
func (l *log) read(t *testing.T, rnd *rand.Rand) (taken []int64, waste float64) {
	p, answers := New(l.fetch(0, 1<<20)), map[*Range][]byte{}
	var flying []*Range
	var position int64
	for fetched := 0; ; {
		for r := p.Take(position); r != nil; r = p.Take(position) {
			for b := range txnbuffer.Batches(answers[r]) {
				if b.NextOffset() > position {
					position, taken = b.NextOffset(), append(taken, b.NextOffset())
				}
			}
		}
		for end := l.next[len(l.next)-1]; len(flying) < 16; {
			if p.Len() >= 32 {
				end = 0
			}
			r := p.Next(position, end)
			if r == nil {
				break
			}
			p.Add(r)
			flying = append(flying, r)
		}
		if len(flying) == 0 {
			require.Zero(t, p.Len(), "a gap was left")
			return taken, float64(fetched)/float64(l.at[len(taken)]) - 1
		}
		i := rnd.IntN(len(flying))
		r := flying[i]
		flying, answers[r] = slices.Delete(flying, i, i+1), l.fetch(r.From, int(r.MaxBytes))
		fetched += len(answers[r])
		require.True(t, p.Complete(r, answers[r]))
	}
}

func records(least, most int) maker {
	return func(rnd *rand.Rand, _ float64) (int, int, int) {
		n := least + rnd.IntN(most-least+1)
		return 61 + n*(950+rnd.IntN(100)), n, 0
	}
}

func TestRangesBringEachBatchOnceAndWasteLittle(t *testing.T) {
	l := log{data: make([]byte, 256<<20)}
	for name, batch := range map[string]maker{
		"1 KB": records(1, 1), "16 KB": records(16, 16), "40 KB": records(30, 50), "64 KB": records(50, 80),
		"128 KB": records(100, 150), "1 MB": records(950, 950), "up to 100 KB": records(1, 100), "up to 1 MB": records(1, 950),
		"markers": func(rnd *rand.Rand, _ float64) (int, int, int) {
			n := rnd.IntN(2) * 100
			return 78 + n*1000, n + 1, 0
		},
		"compacted": func(rnd *rand.Rand, part float64) (int, int, int) {
			if part < 0.5 {
				return 1000 + rnd.IntN(3000), 16, 16 * rnd.IntN(10)
			}
			return 16_000, 16, 0
		},
		"records shrink": func(_ *rand.Rand, part float64) (int, int, int) { return 16_000, 16 + 160*int(2*part), 0 },
	} {
		for _, l.segment = range []int{1 << 30, 300} {
			rnd := rand.New(rand.NewPCG(1, 2))
			l.fill(rnd, batch)
			taken, waste := l.read(t, rnd)
			require.True(t, slices.Equal(l.next[:len(taken)], taken), name)
			require.Greater(t, l.at[len(taken)], len(l.data)-4<<20, name)
			require.Less(t, waste, 0.1, name)
		}
	}
}

func TestARangeContinuesOnlyALogWithItsEpoch(t *testing.T) {
	records := slices.Concat(batchtest.Batch{Base: 10, N: 5, Epoch: 1}.Bytes(), batchtest.Batch{Base: 15, N: 5, Epoch: 2}.Bytes())
	require.True(t, Continues(records, 10, 1))
	require.True(t, Continues(records, 15, 1))
	require.False(t, Continues(records, 10, 0), "epoch 1 may have begun below 10")
	require.False(t, Continues(records, 17, 1), "epoch 1 has ended at 15")
	require.False(t, Continues(records, 21, 2))
	require.True(t, Adjoins(records, batchtest.Batch{Base: 20, N: 1, Epoch: 2}.Bytes()))
	require.False(t, Adjoins(records, batchtest.Batch{Base: 20, N: 1, Epoch: 3}.Bytes()))
}
