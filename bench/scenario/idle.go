package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// idleSettles is the time until the checkpoints of a catch-up are written and read back.
const idleSettles = 6 * time.Second

// idlePartitions measures what partitions cost to which nobody writes.
func idlePartitions(l *lab.Lab, o Options) *Scenario {
	n := l.Count(5000, 10)
	var (
		data lab.Data
		ls   *peer.Lockstep
		bare float64 // what the source's broker needs without any client
	)
	measure := func(ctx context.Context) (map[string]float64, error) {
		return usageDuring(l, ls.Process, func() error { return lab.Sleep(ctx, o.lasts()) })
	}
	return &Scenario{
		Scenario: report.Scenario{
			Name: "idle", Title: fmt.Sprintf("%d idle partitions", n), Metrics: []string{"cpu_pct", "source_cpu_pct", "rss_mb"}, Ratios: []string{"source_cpu_pct"},
			About: "A topic with one record in each partition is mirrored to its end. Then nobody writes or reads. One process of Lockstep runs through all rounds, and its peak RSS includes the first copy. " +
				"The idle consumer lets the broker hold a Fetch for 500 ms, as Java's and librdkafka's do. The broker's CPU is what each of the two adds.",
		},
		Rounds: o.rounds(),
		Prepare: func(ctx context.Context) (err error) {
			if err = clear(ctx, l); err != nil {
				return err
			}
			if data, err = l.Fill(ctx, lab.Shape{Topic: "idle", Partitions: int(n), Bytes: n << 10, Record: 1024, Min: 1, Max: 1}); err != nil {
				return err
			}
			if err = lab.Sleep(ctx, idleSettles); err != nil {
				return err
			}
			if bare, err = background(ctx, l, o); err != nil {
				return err
			}
			if ls, err = startMirrored(ctx, l, data, "idle"); err != nil {
				return err
			}
			return lab.Sleep(ctx, idleSettles)
		},
		Finish: func() {
			if ls != nil {
				ls.End()
			}
		},
		Runs: []Run{
			{Peer: report.Subject, Warms: true, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
				v, err := measure(ctx)
				if err == nil {
					v["source_cpu_pct"] -= bare
				}
				return one(v, err)
			}},
			{Peer: "idle consumer", Warms: true, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
				alone, err := background(ctx, l, o)
				if err != nil {
					return nil, err
				}
				cl, err := kgo.NewClient(kgo.SeedBrokers(l.Source.Addr(1)), kgo.ConsumeTopics(data.Topic), kgo.FetchMaxWait(500*time.Millisecond))
				if err != nil {
					return nil, err
				}
				defer cl.Close()
				for left := data.Records; left > 0; {
					fetches := cl.PollFetches(ctx)
					if err := fetches.Err(); err != nil {
						return nil, err
					}
					left -= int64(fetches.NumRecords())
				}
				if err := lab.Sleep(ctx, time.Second); err != nil {
					return nil, err
				}
				both, err := measure(ctx)
				return one(map[string]float64{"source_cpu_pct": both["source_cpu_pct"] - alone}, err)
			}},
		},
	}
}
