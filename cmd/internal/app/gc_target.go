package app

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// These constants tune the garbage collector. By default, Go lets the heap grow by 100% of the memory in use. In a large mirror, nearly all
// of that memory is the state of idle partitions, which makes little garbage, so 50% is enough.
//
// But the lower target doubles the collector's work when all partitions change at once, as in a failover, and clients may be waiting then.
// So the default applies again while operators' commands are carried out.
const (
	defaultGCPercent, lowGCPercent = 100, 50

	lowGCMinPartitions    = 2500
	defaultGCAfterCommand = 30 * time.Second
	gcTuneInterval        = 250 * time.Millisecond
)

// tuneGC adjusts the garbage collector's target until ctx ends. It lowers the target while the ledger has many partitions, to save memory.
// After an operator's command, such as a failover, it restores the default for a while, because extra collections would slow the command
// down.
func tuneGC(ctx context.Context, view *ledger.View, set func(percent int)) {
	feed := view.NewChangeFeed()
	defer feed.Close()
	var commanded time.Time
	for percent, partitions := defaultGCPercent, 0; ctx.Err() == nil; {
		recount := partitions < lowGCMinPartitions
		feed.Take(func(_ string, _ int32, p *ledger.Partition) {
			if p == nil {
				recount = true
			} else if p.Record != nil && p.Command != nil && time.Since(p.Command.At) < defaultGCAfterCommand {
				commanded = time.Now()
			}
		})
		if recount {
			partitions = 0
			view.Each(func(*ledger.Partition) { partitions++ })
		}
		want := defaultGCPercent
		wait := defaultGCAfterCommand - time.Since(commanded)
		if commanded.IsZero() || wait <= 0 {
			wait = time.Hour
			if partitions >= lowGCMinPartitions {
				want = lowGCPercent
			}
		}
		if want != percent {
			percent = want
			set(percent)
		}
		backoff.Sleep(ctx, gcTuneInterval)
		backoff.SleepOrWake(ctx, wait, feed.Wake())
	}
}
