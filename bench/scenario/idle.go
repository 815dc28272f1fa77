package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// idleSettles is the time until the checkpoints of a catch-up are written and read back.
const idleSettles = 6 * time.Second

// idlePartitions measures what partitions cost to which nobody writes.
func idlePartitions(l *lab.Lab, o Options) *Scenario {
	n := l.Count(5000, 10)
	var data lab.Data
	return &Scenario{
		Scenario: report.Scenario{
			Name: "idle", Title: fmt.Sprintf("%d idle partitions", n), Metrics: []string{"cpu_pct", "source_cpu_pct", "rss_mb"}, Ratios: []string{"cpu_pct"},
			About: "A topic with one record in each partition is mirrored to its end. Then nobody writes or reads.",
		},
		Rounds: o.rounds(1), Longer: 2,
		Prepare: func(ctx context.Context) (err error) {
			if err = clear(ctx, l); err == nil {
				data, err = l.Fill(ctx, lab.Shape{Topic: "idle", Partitions: int(n), Bytes: n << 10, Record: 1024, Min: 1, Max: 1})
			}
			return err
		},
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			defer tidy(ctx, l, keepSource)
			p, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{Topics: []string{data.Topic}, Profile: "idle"})
			if err != nil {
				return nil, err
			}
			defer p.End()
			if _, err := (&copying{l: l, proc: p.Process, data: data, dst: data.Topic, began: time.Now(), whole: true}).watch(ctx); err != nil {
				return nil, err
			}
			if err := lab.Sleep(ctx, idleSettles); err != nil {
				return nil, err
			}
			return one(usageDuring(l, p.Process, func() error { return lab.Sleep(ctx, 2*o.lasts()) }))
		}}},
	}
}
