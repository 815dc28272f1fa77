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

// sparseWrites measures what a failed-over topic costs a producer that sends one partition in each request.
func sparseWrites(l *lab.Lab, o Options) *Scenario {
	const failedOver, ordinary, laps = "failed-over", "ordinary", 3
	n := int(l.Count(200, 10))
	var ls *peer.Lockstep
	var cl *kgo.Client
	s := &Scenario{
		Scenario: report.Scenario{
			Name: "writes", Title: fmt.Sprintf("One record to each of %d failed-over partitions", n),
			Metrics: []string{"seconds"}, Ratios: []string{"seconds"}, Limits: []string{"ordinary topic"},
			About: "After `lockstep switch`, a producer writes through Lockstep, and waits for each record before it sends the next. " +
				"It does that three times, with pauses in which Lockstep forgets what it has checked. " +
				"The ordinary topic passes through the same Lockstep. " +
				"Neither is copied back, because the source's site has no instance.",
		},
		Rounds: o.rounds(),
		Prepare: func(ctx context.Context) error {
			if err := clear(ctx, l); err != nil {
				return err
			}
			data, err := l.Fill(ctx, lab.Shape{Topic: failedOver, Partitions: n, Bytes: int64(n) << 10, Record: 1024, Min: 1, Max: 1})
			if err != nil {
				return err
			}
			ls, err = startSwitched(ctx, l, data, "writes")
			if err != nil {
				return err
			}
			cl, err = plainProducer(ls.Addr)
			if err != nil {
				return err
			}
			return lab.Create(ctx, l.Dest, ordinary, n, nil)
		},
		Finish: func() {
			if cl != nil {
				cl.Close()
			}
			if ls != nil {
				ls.End()
			}
		},
	}
	add := func(name, topic string) {
		s.Runs = append(s.Runs, Run{Peer: name, Warms: true, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			var took time.Duration
			for range laps {
				if err := lab.Sleep(ctx, 1100*time.Millisecond); err != nil {
					return nil, err
				}
				began := time.Now()
				for _, r := range spread(topic, n, n, make([]byte, 1024)) {
					if err := cl.ProduceSync(ctx, r).FirstErr(); err != nil {
						return nil, err
					}
				}
				took += time.Since(began)
			}
			return one(map[string]float64{"seconds": took.Seconds() / laps}, nil)
		}})
	}
	add(report.Subject, failedOver)
	add("ordinary topic", ordinary)
	return s
}
