package txnbuffer

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
)

// event is one offset of a source's log.
type event struct {
	producer       int64 // -1: a plain record
	marker, commit bool
}

func (e event) batch(offset int) []byte {
	b := kmsg.RecordBatch{FirstOffset: int64(offset), Magic: 2, ProducerID: e.producer, NumRecords: 1}
	kind := byte(0)
	if e.commit {
		kind = 1
	}
	if e.producer >= 0 {
		b.Attributes = 16
	}
	if e.marker {
		b.Attributes |= 32
	}
	b.Records = []byte{20, 0, 0, 0, 8, 0, 0, 0, kind, 0, 0}
	b.Length = int32(49 + len(b.Records))
	return b.AppendTo(nil)
}

type source []event

// markerOf is the offset of the marker that ends the transaction at an offset, or -1.
func (s source) markerOf(offset int) int {
	i := slices.IndexFunc(s[offset:], func(e event) bool { return e.marker && e.producer == s[offset].producer })
	if i < 0 {
		return -1
	}
	return offset + i
}

func (s source) committed() (offsets []int64) {
	for i, e := range s {
		if m := s.markerOf(i); e.producer < 0 || (m > i && s[m].commit) {
			offsets = append(offsets, int64(i))
		}
	}
	return offsets
}

// answer returns a broker's response with at most n batches.
func (s source) answer(from int64, n int, committed bool) Response {
	a := Response{End: from, Committed: committed, Stable: int64(len(s)), High: int64(len(s))}
	for i, e := range s {
		switch m := s.markerOf(i); {
		case e.producer < 0 || e.marker:
		case m < 0:
			a.Stable = min(a.Stable, int64(i))
		case committed && !s[m].commit && int64(m) >= from:
			a.Aborted = append(a.Aborted, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: e.producer, FirstOffset: int64(i)})
		}
	}
	for ; n > 0 && a.End < a.High; n-- {
		if committed && a.End >= a.Stable {
			break // A READ_COMMITTED response ends at the last stable offset.
		}
		a.Records = append(a.Records, s[a.End].batch(int(a.End))...)
		a.End++
	}
	return a
}

// read returns the offsets of the records in [from, to), and where the batches end.
func read(w *Buffer, spool []Entry, from, to int64) (offsets []int64, end int64) {
	for {
		batches, size, missing := w.Read(from, to, 200)
		if missing != nil {
			w.Load(*missing, spool[missing.At].Batches)
			continue
		}
		if size == 0 {
			return offsets, from
		}
		for _, b := range batches {
			from = b.NextOffset()
			if !b.IsControl() && b.NumRecords() > 0 {
				offsets = append(offsets, b.BaseOffset())
			}
		}
	}
}

// At any moment, what was shown and what a failover would append are together exactly what had committed at the transaction buffer's end
// (T1, T2, T4).
func TestWindowHistories(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		var (
			log      source
			spool    []Entry
			shown    []int64
			position int64
		)
		pool, budget := &kconn.Pool{}, &Budget{}
		w := New(pool, budget, Start{}, true)
		spill := func() bool {
			e, ok := w.NextEntry()
			if ok {
				w.MarkSpooledAndFree(e, int64(len(spool)))
				spool = append(spool, e)
			}
			return ok
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				for _, n := range rapid.SliceOfN(rapid.Int64Range(0, 15), 1, 5).Draw(t, "events") {
					log = append(log, event{producer: n/4 - 1, marker: n >= 4 && n%4 >= 2, commit: n%4 == 3})
				}
			},
			"fetch": func(t *rapid.T) {
				batches := rapid.IntRange(1, 6).Draw(t, "batches")
				committed := !w.ReachedStable() || rapid.Bool().Draw(t, "committed")
				require.True(t, w.Add(log.answer(w.End(), batches, committed), time.Time{}))
			},
			"show": func(t *rapid.T) {
				more, end := read(w, spool, position, min(w.Limit(), position+rapid.Int64Range(1, 6).Draw(t, "offsets")))
				shown, position = append(shown, more...), end
				w.Trim(Start{Offset: end, Floor: end})
			},
			"spill": func(*rapid.T) { spill() },
			"write through": func(t *rapid.T) {
				if e, ok := w.NextEntry(); ok {
					w.MarkSpooled(e, int64(len(spool)))
					spool = append(spool, e)
				}
				// What fronts are told is safe must come back from the spool alone.
				end, stable := w.SpoolProgress()
				r := Replay{Start: Start{Offset: position, Floor: position}, Pool: pool, Budget: &Budget{}, PreferLongest: true}
				for at, e := range spool {
					r.Add(e, int64(at))
				}
				if end > position {
					require.Equal(t, end, r.Result().End())
				}
				for offset, e := range log[:stable] {
					if m := log.markerOf(offset); e.producer >= 0 && (m < 0 || log[m].commit) { // aborted records may have come as holes
						require.True(t, m >= 0 && int64(m) < end, "the marker for offset %d is not in the spool", offset)
					}
				}
			},
			"evict": func(*rapid.T) { w.Evict() },
			"hand over": func(t *rapid.T) {
				if position == w.End() {
					t.Skip("the window is empty")
				}
				for more := true; more; {
					more = spill()
				}
				r := Replay{Pool: pool, Budget: budget, Start: Start{Offset: position, Floor: position}}
				for at, e := range spool {
					r.Add(e, int64(at))
				}
				require.Equal(t, w.End(), r.Result().End())
				require.Equal(t, w.Open(), r.Result().Open())
				w.Close()
				w = r.Result()
			},
			"": func(t *rapid.T) {
				rest, _ := read(w, spool, position, w.End())
				inHand := log[:w.End()]
				require.Equal(t, inHand.committed(), slices.Concat(shown, rest))
				for _, offset := range log.committed() {
					if offset < w.End() && !slices.Contains(inHand.committed(), offset) {
						require.True(t, slices.ContainsFunc(w.Open(), func(x epoch.Txn) bool {
							return x.Producer == log[offset].producer && x.First <= offset
						}), "offset %d is left out and not named", offset)
					}
				}
			},
		})
		w.Close()
		require.Zero(t, budget.Used())
	})
}

// A broker reads the high watermark first. So a response can call a transaction stable whose marker lies above its high watermark.
func TestOnlyALaterRequestShowsThatAMarkerIsMissing(t *testing.T) {
	arrived := time.Unix(100, 0)
	for asked, goesOn := range map[time.Duration]bool{-time.Second: true, time.Second: false} {
		w := New(&kconn.Pool{}, &Budget{}, Start{}, true)
		require.True(t, w.Add(Response{Records: event{producer: 1}.batch(0), End: 1, Stable: 1, High: 1}, arrived))
		require.Equal(t, goesOn, w.Add(Response{End: 1, Stable: 1, High: 1, RequestedAt: arrived.Add(asked)}, arrived.Add(time.Minute)))
	}
}
