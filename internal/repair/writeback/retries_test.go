package writeback

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
)

func TestH19OnlyARetryIsARetry(t *testing.T) {
	first := memlog.Batch{
		Records:    []memlog.Record{{Key: "k", Value: "v"}, {Key: "k", Value: "v"}},
		Time:       1000,
		Idempotent: true,
		Producer:   7,
		Sequence:   math.MaxInt32,
	}
	visitor := (&producers.FailoverState{}).MovedID
	for name, c := range map[string]struct {
		change func(*memlog.Batch)
		cut    bool
		want   int
	}{
		"the same batch, whose sequence wraps": {change: func(*memlog.Batch) {}, want: 2},
		"its second half":                      {change: func(b *memlog.Batch) { b.Sequence, b.Records = 0, b.Records[1:] }, want: 1},
		"with the broker's time":               {change: func(b *memlog.Batch) { b.AppendTime, b.Time = true, 2000 }, want: 2},
		"the next two records":                 {change: func(b *memlog.Batch) { b.Sequence = 1 }},
		"another producer":                     {change: func(b *memlog.Batch) { b.Producer = visitor(8) }},
		"another producer epoch":               {change: func(b *memlog.Batch) { b.Epoch = 1 }},
		"another time":                         {change: func(b *memlog.Batch) { b.Time++ }},
		"other values": {
			change: func(b *memlog.Batch) { b.Records = []memlog.Record{{Key: "kv"}, {Key: "k", Value: "w"}} },
		},
		"no producer id": {change: func(b *memlog.Batch) { b.Idempotent = false }},
		"a transaction":  {change: func(b *memlog.Batch) { b.Transactional = true }},
		"this cluster's producer 7": {change: func(b *memlog.Batch) {
			b.Producer = 7
			b.AppendTime = true
			b.Time = 2000
		}},
		"a retry that was cut": {change: func(*memlog.Batch) {}, cut: true},
	} {
		var x Retries
		require.NoError(t, Records(first.Bytes(), 0, func(r Record) error { x.Want(r); return nil }))
		again := first
		again.Producer = visitor(7)
		c.change(&again)
		var here memlog.Log
		here.Append(again.Bytes())
		l := &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Native, Bump: 1000, PEnd: -1}}, Chain: epoch.Chain{{Epoch: 1000}}}
		if c.cut {
			l.Spans[0].PStart = here.End
		}
		require.NoError(t, x.Search(t.Context(), &here, l))
		got := 0
		require.NoError(t, Records(first.Bytes(), 0, func(r Record) error { got += len(x.Find(r)); return nil }))
		require.Equal(t, c.want, got, name)
	}
}

func TestH19ARetryThatIsOnItsWayIsWaitedFor(t *testing.T) {
	first := memlog.Batch{Records: []memlog.Record{{Key: "k", Value: "v"}}, Time: 1000, Idempotent: true, Producer: 7, Sequence: 5}
	visitor := (&producers.FailoverState{}).MovedID
	for name, c := range map[string]struct {
		moved  time.Duration       // ago
		change func(*memlog.Batch) // what arrives after 10 s
		waits  time.Duration
		found  int
	}{
		"it arrives":                        {time.Second, func(*memlog.Batch) {}, 10 * time.Second, 1},
		"its producer goes on without it":   {time.Second, func(b *memlog.Batch) { b.Sequence = 6 }, 10 * time.Second, 0},
		"its producer begins a new epoch":   {time.Second, func(b *memlog.Batch) { b.Epoch, b.Sequence = 1, 0 }, 10 * time.Second, 0},
		"only an earlier record arrives":    {time.Minute, func(b *memlog.Batch) { b.Sequence = 4 }, time.Minute, 0},
		"only another producer writes":      {time.Minute, func(b *memlog.Batch) { b.Producer = visitor(8) }, time.Minute, 0},
		"the failover was too long ago now": {time.Hour, func(*memlog.Batch) {}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var x Retries
				var here memlog.Log
				require.NoError(t, Records(first.Bytes(), 0, func(r Record) error { x.Want(r); return nil }))
				wait, searches := &Wait{Began: time.Now()}, 0
				require.NoError(t, wait.For(t.Context(), &x, wait.Began.Add(-c.moved), func() error {
					searches++
					if searches == 10 {
						next := first
						next.Producer = visitor(7)
						c.change(&next)
						here.Append(next.Bytes())
					}
					return x.Search(t.Context(), &here, nil)
				}))
				require.Equal(t, c.waits, time.Since(wait.Began))
				require.NoError(t, Records(first.Bytes(), 0, func(r Record) error {
					require.Len(t, x.Find(r), c.found)
					return nil
				}))
			})
		})
	}
}
