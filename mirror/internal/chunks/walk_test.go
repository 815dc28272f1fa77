package chunks

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
)

func join(bs ...batchtest.Batch) (out []byte) {
	for _, b := range bs {
		out = append(out, b.Bytes()...)
	}
	return out
}

type abortedList = []kmsg.FetchResponseTopicPartitionAbortedTransaction

func aborted(pidFirst ...int64) (out abortedList) {
	for i := 0; i < len(pidFirst); i += 2 {
		out = append(out, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: pidFirst[i], FirstOffset: pidFirst[i+1]})
	}
	return out
}

// show writes chunks as "base-next/epoch", skipped ones in parentheses, with
// h<hole>, o(pen), r(enumbered), l(og append).
func show(cs []Chunk) string {
	var out []string
	for _, c := range cs {
		s := fmt.Sprintf("%d-%d/%d", c.Base, c.Next, c.Epoch)
		if c.Batch == nil {
			out = append(out, "("+s+")")
			continue
		}
		if c.Stamp.Hole > 0 {
			s += fmt.Sprintf("h%d", c.Stamp.Hole)
		}
		for _, f := range []struct {
			bit  uint8
			name string
		}{{epoch.FlagOpen, "o"}, {epoch.FlagRenumbered, "r"}, {epoch.FlagLogAppend, "l"}} {
			if c.Stamp.Flags&f.bit != 0 {
				s += f.name
			}
		}
		out = append(out, s)
	}
	return strings.Join(out, " ")
}

func walkAll(st *Cursor, known int32, records []byte, ab abortedList) (string, WalkEnd) {
	var cs []Chunk
	stop := Walk(st, known, records, ab, func(c Chunk) { cs = append(cs, c) })
	return show(cs), stop
}

func TestWalkRecords(t *testing.T) {
	fresh := Cursor{Epoch: -1}
	for _, tc := range []struct {
		name    string
		st      Cursor
		known   int32
		records []byte
		aborted abortedList
		want    string
		stop    EndReason
		base    int64
		after   int64
	}{
		{"nothing", fresh, 9, nil, nil, "", EndOfRecords, 0, 0},
		{
			"plain", fresh, 9, join(batchtest.Batch{Base: 0, N: 3}, batchtest.Batch{Base: 3, N: 2, Epoch: 1}),
			nil, "0-3/0 3-5/1", EndOfRecords, 0, 5,
		},
		{
			"partial tail", fresh, 9, join(batchtest.Batch{Base: 0, N: 3}, batchtest.Batch{Base: 3, N: 2})[:130],
			nil, "0-3/0", EndOfRecords, 0, 3,
		},
		{"only a part of a batch", fresh, 9, join(batchtest.Batch{Base: 0, N: 3})[:40], nil, "", EndCorrupt, 0, 0},
		{
			"committed transaction", fresh, 9,
			join(batchtest.Batch{Base: 0, N: 2, PID: 7, Txn: true},
				batchtest.Batch{Base: 2, N: 1, PID: 7, Control: true}, batchtest.Batch{Base: 3, N: 1}),
			nil, "0-2/0o (2-3/0) 3-4/0h1", EndOfRecords, 0, 4,
		},
		{
			"aborted transaction", fresh, 9,
			join(batchtest.Batch{Base: 0, N: 2, PID: 7, Txn: true}, batchtest.Batch{
				Base:    2,
				N:       1,
				PID:     7,
				Control: true,
				Abort:   true,
			}, batchtest.Batch{Base: 3, N: 1}),
			aborted(7, 0), "(0-3/0) 3-4/0h3", EndOfRecords, 0, 4,
		},
		{
			"interleaved", fresh, 9,
			join(
				batchtest.Batch{Base: 0, N: 1, PID: 7, Txn: true}, // aborted
				batchtest.Batch{Base: 1, N: 1, PID: 8, Txn: true}, // committed
				batchtest.Batch{Base: 2, N: 1, PID: 7, Txn: true}, // aborted
				batchtest.Batch{Base: 3, N: 1, PID: 9},            // idempotent, not transactional
				batchtest.Batch{Base: 4, N: 1, PID: 8, Control: true},
				batchtest.Batch{Base: 5, N: 1, PID: 7, Control: true, Abort: true},
				batchtest.Batch{Base: 6, N: 1, PID: 7, Txn: true}, // the next one, committed
				batchtest.Batch{Base: 7, N: 1, PID: 7, Control: true},
			),
			aborted(7, 0), "(0-1/0) 1-2/0h1o (2-3/0) 3-4/0h1o (4-6/0) 6-7/0h2o (7-8/0)", EndOfRecords, 0, 8,
		},
		{
			"same producer aborts, commits, aborts; list unordered and with one beyond", fresh, 9,
			join(
				batchtest.Batch{Base: 0, N: 1, PID: 7, Txn: true}, batchtest.Batch{Base: 1, N: 1, PID: 7, Control: true, Abort: true},
				batchtest.Batch{Base: 2, N: 1, PID: 7, Txn: true}, batchtest.Batch{Base: 3, N: 1, PID: 7, Control: true},
				batchtest.Batch{Base: 4, N: 1, PID: 7, Txn: true}, batchtest.Batch{Base: 5, N: 1, PID: 7, Control: true, Abort: true},
			),
			aborted(7, 4, 7, 0, 9, 100), "(0-2/0) 2-3/0h2o (3-6/0)", EndOfRecords, 0, 6,
		},
		{
			"a transaction that began before the position",
			Cursor{Position: 10, Floor: 10, HoleBase: 10, Epoch: 2},
			9,
			join(batchtest.Batch{Base: 10, N: 1, PID: 7, Txn: true, Epoch: 2}, batchtest.Batch{
				Base:    11,
				N:       1,
				PID:     7,
				Control: true,
				Abort:   true,
				Epoch:   2,
			}, batchtest.Batch{Base: 12, N: 1, Epoch: 2}),
			aborted(7, 3), "(10-12/2) 12-13/2h2", EndOfRecords, 0, 13,
		},
		{
			"emptied by the cleaner: data, marker, aborted data gone", fresh, 9,
			join(
				batchtest.Batch{Base: 2, N: 3, Empty: true, PID: 5},
				batchtest.Batch{Base: 5, N: 1, Empty: true, PID: 7, Control: true, Abort: true},
				batchtest.Batch{Base: 9, N: 1, Epoch: 1},
			),
			aborted(7, 3), "(2-6/0) 9-10/1h9", EndOfRecords, 0, 10,
		},
		{
			"holes", fresh, 9, join(batchtest.Batch{Base: 2, N: 3, Holes: true, LastHole: 1}, batchtest.Batch{Base: 8, N: 1}),
			nil, "2-8/0h2r 8-9/0h3", EndOfRecords, 0, 9,
		},
		{"log append time", fresh, 9, join(batchtest.Batch{Base: 0, N: 3, LogTime: true}), nil, "0-3/0l", EndOfRecords, 0, 3},
		{
			"a control batch has its own epoch", fresh, 9, join(batchtest.Batch{Base: 0, N: 1}, batchtest.Batch{
				Base:    1,
				N:       1,
				PID:     7,
				Control: true,
				Epoch:   3,
			}, batchtest.Batch{Base: 2, N: 1, PID: 8, Control: true, Epoch: 4}), nil, "0-1/0 (1-2/3) (2-3/4)", EndOfRecords, 0, 3,
		},
		{"hole of 254", fresh, 9, join(batchtest.Batch{Base: 254, N: 1}), nil, "254-255/0h254", EndOfRecords, 0, 255},
		{"hole of 255", fresh, 9, join(batchtest.Batch{Base: 255, N: 1}), nil, "255-256/0h255", EndOfRecords, 0, 256},
		{"hole of a million", fresh, 9, join(batchtest.Batch{Base: 1e6, N: 1}), nil, "1000000-1000001/0h255", EndOfRecords, 0, 1e6 + 1},
		{
			"UL-03 epoch above the one asked with",
			fresh, 3, join(batchtest.Batch{Base: 0, N: 1, Epoch: 3}, batchtest.Batch{Base: 1, N: 1, Epoch: 4}),
			nil, "0-1/3", EndNewerEpoch, 1, 1,
		},
		{"no check without a known epoch", fresh, -1, join(batchtest.Batch{Base: 0, N: 1, Epoch: 4}), nil, "0-1/4", EndOfRecords, 0, 1},
		{
			"epochs fall", fresh, 9, join(batchtest.Batch{Base: 0, N: 1, Epoch: 3}, batchtest.Batch{Base: 1, N: 1, Epoch: 2}),
			nil, "0-1/3", EndEpochFell, 1, 1,
		},
		{
			"H18 stamped", fresh, 9, join(batchtest.Batch{Base: 0, N: 1}, batchtest.Batch{Base: 1, N: 1, PID: -3}),
			nil, "0-1/0", EndBareMirror, 1, 1,
		},
		{
			"F8 log start inside a batch", Cursor{
				Position: 6,
				Floor:    6,
				HoleBase: 6,
				Epoch:    -1,
			}, 9, join(batchtest.Batch{Base: 5, N: 3}), nil, "", EndOverlap, 5, 6,
		},
		{
			"F8 after the cut", Cursor{
				Position: 6,
				Floor:    5,
				HoleBase: 5,
				Epoch:    -1,
			}, 9, join(batchtest.Batch{Base: 5, N: 3}, batchtest.Batch{Base: 8, N: 1}), nil, "5-8/0 8-9/0", EndOfRecords, 0, 9,
		},
		{
			"M9 wholly mirrored already",
			Cursor{Position: 8, Floor: 8, HoleBase: 8},
			9,
			join(batchtest.Batch{Base: 5, N: 3}, batchtest.Batch{Base: 8, N: 1}), nil, "8-9/0", EndOfRecords, 0, 9,
		},
		{
			"M9 partly mirrored",
			Cursor{Position: 6, Floor: 6, HoleBase: 6},
			9,
			join(batchtest.Batch{Base: 5, N: 3}), nil, "", EndOverlap, 5, 6,
		},
		{
			"a marker that the position lies in",
			Cursor{Position: 6, Floor: 6, HoleBase: 6},
			9,
			join(batchtest.Batch{Base: 5, N: 3, Empty: true}), nil, "(6-8/0)", EndOfRecords, 0, 8,
		},
		{
			"corrupt length", fresh, 9,
			append(join(batchtest.Batch{Base: 0, N: 1}), append(make([]byte, 16), append([]byte{2}, make([]byte, 80)...)...)...),
			nil, "0-1/0", EndCorrupt, 1, 1,
		},
		{
			"offset beyond a stamp", Cursor{
				Position: 1 << 50,
				Floor:    1 << 50,
				HoleBase: 1 << 50,
			}, 9, join(batchtest.Batch{Base: 1 << 50, N: 1}), nil, "", EndOffsetRange, 1 << 50, 1 << 50,
		},
		{
			"M11 nothing known about what was begun before", Cursor{
				Position: 4,
				Floor:    4,
				HoleBase: 4,
				Open:     OpenTxns{Until: 7},
			}, 9, join(batchtest.Batch{Base: 4, N: 2}, batchtest.Batch{Base: 6, N: 1}), nil, "4-6/0o 6-7/0", EndOfRecords, 0, 7,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			st := tc.st
			before := string(tc.records)
			got, stop := walkAll(&st, tc.known, tc.records, tc.aborted)
			require.Equal(t, tc.want, got)
			require.Equal(t, tc.stop, stop.Kind, "%v", stop.Err)
			if stop.Kind != EndOfRecords {
				require.Equal(t, tc.base, stop.Base)
			}
			require.Equal(t, tc.after, st.Position)
			require.Equal(t, before, string(tc.records), "input changed")
		})
	}
	t.Run("message format v1", func(t *testing.T) {
		b := batchtest.Batch{Base: 0, N: 1}.Bytes()
		b[16] = 1
		_, stop := walkAll(&Cursor{Epoch: -1}, 9, b, nil)
		require.Equal(t, EndOldFormat, stop.Kind)
		// Elsewhere it is no message, just bytes.
		_, stop = walkAll(&Cursor{Position: 5, Epoch: -1}, 9, b, nil)
		require.Equal(t, EndCorrupt, stop.Kind)
		b[16] = 7
		_, stop = walkAll(&Cursor{Epoch: -1}, 9, b, nil)
		require.Equal(t, EndCorrupt, stop.Kind)
	})
	t.Run("the first batch is never a partial one", func(t *testing.T) {
		b := batchtest.Batch{Base: 0, N: 1}.Bytes()
		_, stop := walkAll(&Cursor{Epoch: -1}, 9, b[:len(b)-1], nil)
		require.Equal(t, EndCorrupt, stop.Kind)
	})
}

// However a response is split into several, and wherever a batch is cut off, the chunks and the leader epoch history are the same.
func TestWalkRecordsSplit(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		var all []batchtest.Batch
		var list abortedList
		var ends []int64 // of the markers: a broker doesn't list what ended before a response
		off, e := int64(0), int32(0)
		open := map[int64]int64{} // pid -> first offset
		for range 30 {
			b := batchtest.Batch{Base: off, N: 1 + rng.IntN(4), Epoch: e}
			pid := int64(1 + rng.IntN(3))
			switch rng.IntN(7) {
			case 0:
				e++
				continue
			case 1:
				off += int64(rng.IntN(300))
				continue
			case 2, 3:
				b.PID, b.Txn = pid, true
				if _, ok := open[pid]; !ok {
					open[pid] = off
				}
			case 4:
				first, ok := open[pid]
				if !ok {
					continue
				}
				b.N = 1
				b.PID = pid
				b.Control = true
				b.Abort = rng.IntN(2) == 0
				if b.Abort {
					list, ends = append(list, aborted(pid, first)...), append(ends, off)
				}
				delete(open, pid)
			case 5:
				b.Holes = b.N > 1
			}
			all = append(all, b)
			off = b.Bytes().NextOffset()
		}
		whole := Cursor{Epoch: -1}
		want, stop := walkAll(&whole, math.MaxInt32, join(all...), append(abortedList(nil), list...))
		require.Equal(t, EndOfRecords, stop.Kind)

		parts := Cursor{Epoch: -1}
		var cs []Chunk
		for parts.Position < whole.Position {
			// As a broker responds: from the batch that holds the position.
			var answer []byte
			n := 1 + rng.IntN(4)
			for _, b := range all {
				x := b.Bytes()
				if x.NextOffset() > parts.Position && n > 0 {
					answer = append(answer, x...)
					n--
				}
			}
			cut := len(all[0].Bytes())
			if len(answer) > 2*cut && rng.IntN(2) == 0 {
				answer = answer[:len(answer)-1-rng.IntN(20)]
			}
			at := parts.Position
			var some abortedList
			for i := range list {
				if ends[i] >= at {
					some = append(some, list[i])
				}
			}
			stop := Walk(&parts, math.MaxInt32, answer, some, func(c Chunk) { cs = append(cs, c) })
			require.Equal(t, EndOfRecords, stop.Kind)
			if parts.Position == at {
				t.Fatal("stands still")
			}
		}
		// Skipped stretches may be split differently; data may not.
		data := func(s string) (out []string) {
			for _, f := range strings.Fields(s) {
				if f[0] != '(' {
					out = append(out, f)
				}
			}
			return out
		}
		require.Equal(t, data(want), data(show(cs)))
		require.Equal(t, whole.Position, parts.Position)
		require.Equal(t, whole.HoleBase, parts.HoleBase)
	}
}

// BenchmarkTakeIn measures walking and stamping a Fetch response of 64 batches, whatever the number of records in them.
func BenchmarkTakeIn(b *testing.B) {
	for _, records := range []int{1, 1000} {
		b.Run(fmt.Sprintf("records=%d", records), func(b *testing.B) {
			var answer []byte
			for i := range 64 {
				answer = append(answer, batchtest.Batch{Base: int64(i * records), N: records, Epoch: 3}.Bytes()...)
			}
			source := append([]byte(nil), answer...)
			seen := 0
			take := func(c Chunk) {
				c.Stamp.Gen = 1
				if c.Batch.WriteStamp(c.Stamp) == nil {
					seen++
				}
			}
			b.ReportAllocs()
			for b.Loop() {
				copy(answer, source)
				seen = 0
				if stop := Walk(&Cursor{Epoch: -1}, 3, answer, nil, take); stop.Kind != EndOfRecords || seen != 64 {
					b.Fatalf("%d batches, %+v", seen, stop)
				}
			}
		})
	}
}
