package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	failoverTopic      = "failover"
	failoverPartitions = 50
)

// failover measures how long an application can't write when it moves to the destination.
func failover(l *lab.Lab, o Options) *Scenario {
	return &Scenario{
		Scenario: report.Scenario{
			Name:    "failover",
			Title:   "Failover under load",
			Metrics: []string{"unwritable_s", "stop_s", "missing"},
			Ratios:  []string{"unwritable_s"},
			About: "A producer writes up to 10,000 records of 1 KiB a second to 50 partitions of the source. " +
				"It ends, `lockstep failover` runs at once, and a new producer writes through the proxy. " +
				"The time runs from the last acknowledgement on the source " +
				"until each partition has acknowledged a write on the destination; nobody's time to decide is in it. " +
				"In the second case, Lockstep loses all connections to the source with that last acknowledgement, and new ones are refused. " +
				"Lockstep has the older file with `destination`, and no front.",
		},
		Rounds: o.rounds(),
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			planned, err := failOver(ctx, l, false)
			if err != nil {
				return nil, err
			}
			lost, err := failOver(ctx, l, true)
			if err != nil {
				return nil, err
			}
			return []report.Sample{{Case: "planned", Values: planned}, {Case: "source lost", Values: lost}}, nil
		}}},
	}
}

func failOver(ctx context.Context, l *lab.Lab, lose bool) (map[string]float64, error) {
	defer tidy(ctx, l)
	ctx, cancel := context.WithTimeout(ctx, turnLimit)
	defer cancel()
	if err := clear(ctx, l); err != nil {
		return nil, err
	}
	if err := lab.Create(ctx, l.Source, failoverTopic, failoverPartitions, nil); err != nil {
		return nil, err
	}
	link, err := l.FarSource.Tap(ctx)
	if err != nil {
		return nil, err
	}
	defer link.Close()
	// With clusters, clients fail over by a switch, which switchAmongQuiet measures.
	p, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{
		Topics:  []string{failoverTopic},
		Source:  l.FarSource.Outer,
		Profile: "failover",
		OneWay:  true,
	})
	if err != nil {
		return nil, err
	}
	defer p.End()
	written, last, err := loadSource(ctx, l, p)
	if err != nil {
		return nil, err
	}
	if lose {
		link.Close()
	}
	stop, err := verb(ctx, l, p, "stop", failoverTopic)
	if err != nil {
		return nil, err
	}
	cl, err := plainProducer(p.Addr)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	first := spread(failoverTopic, failoverPartitions, failoverPartitions, make([]byte, 1024))
	if err := cl.ProduceSync(ctx, first...).FirstErr(); err != nil {
		return nil, fmt.Errorf("write after the failover: %w\n%s", err, p.Tail())
	}
	for _, r := range first { // each offset is the number of the source's records before it
		written -= r.Offset
	}
	return map[string]float64{"unwritable_s": time.Since(last).Seconds(), "stop_s": stop, "missing": float64(written)}, nil
}

// loadSource waits until every partition is mirrored, and then writes for two seconds. It returns the number of
// records and the time of the last acknowledgement.
func loadSource(ctx context.Context, l *lab.Lab, p *peer.Lockstep) (written int64, last time.Time, err error) {
	const each, every = 2 * failoverPartitions, 10 * time.Millisecond
	cl, err := plainProducer(l.Source.Addr(1))
	if err != nil {
		return 0, last, err
	}
	defer cl.Close()
	write := func() error {
		written += each
		return cl.ProduceSync(ctx, spread(failoverTopic, failoverPartitions, each, make([]byte, 1024))...).FirstErr()
	}
	err = write()
	if err == nil {
		_, err = (&copying{
			l:     l,
			proc:  p.Process,
			data:  lab.Data{Records: each},
			dst:   failoverTopic,
			began: time.Now(),
			whole: true,
		}).watch(ctx)
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for end := time.Now().Add(2 * time.Second); err == nil && time.Now().Before(end); {
		<-tick.C
		err = write()
	}
	return written, time.Now(), err
}
