package app

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Go lets the heap grow to twice what is in use. In a large mirror nearly all of that is the state of quiet partitions,
// which makes little garbage, so half as much room is enough. That doubles the collector's work when all partitions
// change at once. Clients may be waiting then, so the full room returns while commands are being obeyed.
const (
	roomyGCPercent, tightGCPercent = 100, 50

	tightFrom = 2500 // partitions
	roomyFor  = 30 * time.Second
	heapPause = 250 * time.Millisecond
)

// fitHeap sets the collector's target as the ledger changes, until ctx ends.
func fitHeap(ctx context.Context, view *ledger.View, set func(percent int)) {
	feed := view.NewChangeFeed()
	defer feed.Close()
	var commanded time.Time
	for percent, partitions := roomyGCPercent, 0; ctx.Err() == nil; {
		recount := partitions < tightFrom
		feed.Take(func(_ string, _ int32, p *ledger.Partition) {
			if p == nil {
				recount = true
			} else if p.Record != nil && p.Command != nil && time.Since(p.Command.At) < roomyFor {
				commanded = time.Now()
			}
		})
		if recount {
			partitions = 0
			view.Each(func(*ledger.Partition) { partitions++ })
		}
		want := roomyGCPercent
		wait := roomyFor - time.Since(commanded)
		if commanded.IsZero() || wait <= 0 {
			wait = time.Hour
			if partitions >= tightFrom {
				want = tightGCPercent
			}
		}
		if want != percent {
			percent = want
			set(percent)
		}
		backoff.Sleep(ctx, heapPause)
		backoff.SleepOrWake(ctx, wait, feed.Wake())
	}
}
