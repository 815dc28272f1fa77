package scenario

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	commitEvery = 10 * time.Millisecond
	timedCommit = 7 // one commit in so many is timed, because that polls the destination
)

// groupLag measures how offsets follow when there are many groups, and what that asks of both clusters.
func groupLag(l *lab.Lab, o Options) *Scenario {
	n := int(l.Count(10_000, 100))
	return &Scenario{
		Scenario: report.Scenario{
			Name:    "groups",
			Title:   plural(n, "consumer group"),
			Metrics: []string{"p50_ms", "p99_ms", "source_requests_s", "dest_requests_s", "cpu_pct", "rss_mb"},
			About: "Each group has offsets in 4 partitions, and all are on the destination. " +
				"First nobody commits, then 100 groups do so each second. " +
				"The lag runs from a commit's answer on the source until the destination shows the offset, which is asked every 20 ms. " +
				"The requests are all that Lockstep sends, with default settings.",
		},
		Rounds: o.rounds(),
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, _ int) (out []report.Sample, err error) {
			defer tidy(ctx, l)
			ctx, cancel := context.WithTimeout(ctx, turnLimit+2*o.lasts())
			defer cancel()
			if err := clear(ctx, l); err != nil {
				return nil, err
			}
			err = withGroups(ctx, l, n, func(g *groups) (err error) {
				out, err = g.follow(ctx, l, o.lasts())
				return err
			})
			return out, err
		}}},
	}
}

func (g *groups) follow(ctx context.Context, l *lab.Lab, lasts time.Duration) (out []report.Sample, err error) {
	source, err := l.FarSource.Tap(ctx)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	dest, err := l.Near.Tap(ctx)
	if err != nil {
		return nil, err
	}
	defer dest.Close()
	p, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{
		Topics:  []string{groupTopic},
		Source:  l.FarSource.Outer,
		Dest:    l.Near.Outer,
		Profile: "groups",
	})
	if err != nil {
		return nil, err
	}
	defer p.End()
	if err := g.arrive(ctx, p); err != nil {
		return nil, err
	}
	if err := lab.Sleep(ctx, goWarm); err != nil {
		return nil, err
	}
	phase := func(name string) error {
		s, d := source.Requests(), dest.Requests()
		v, err := usageDuring(l, p.Process, func() error { return lab.Sleep(ctx, lasts) })
		if err == nil {
			v["source_requests_s"] = float64(source.Requests()-s) / lasts.Seconds()
			v["dest_requests_s"] = float64(dest.Requests()-d) / lasts.Seconds()
			out = append(out, report.Sample{Case: name, Values: v})
		}
		return err
	}
	if err := phase("no commits"); err != nil {
		return out, err
	}
	lags := measure.NewLatency()
	var both errgroup.Group
	both.Go(func() error { return g.keepCommitting(ctx, p, goWarm+lasts, lags) })
	both.Go(func() error {
		if err := lab.Sleep(ctx, goWarm); err != nil {
			return err
		}
		return phase("100 commits/s")
	})
	if err := both.Wait(); err != nil {
		return nil, err
	}
	out[1].Values["p50_ms"], out[1].Values["p99_ms"] = lags.Quantile(0.5), lags.Quantile(0.99)
	return out, nil
}

// keepCommitting moves one group after the other, on a fixed schedule.
func (g *groups) keepCommitting(ctx context.Context, p *peer.Lockstep, lasts time.Duration, lags *measure.Latency) error {
	all, ctx := errgroup.WithContext(ctx)
	var mu sync.Mutex
	for i := range int(lasts / commitEvery) {
		all.Go(func() error {
			if err := lab.Sleep(ctx, time.Duration(i)*commitEvery); err != nil {
				return err
			}
			name, offset := groupName(i%g.n), int64(2+i/g.n)
			if err := g.commit(ctx, name, offset); err != nil || i%timedCommit != 0 {
				return err
			}
			began := time.Now()
			err := until(ctx, p.Process, "the offsets of "+name, func() bool { return g.shows(ctx, name, offset) })
			mu.Lock()
			defer mu.Unlock()
			lags.Record(time.Since(began))
			return err
		})
	}
	return all.Wait()
}

// shows reports whether the destination has at least an offset for all of a group's partitions.
func (g *groups) shows(ctx context.Context, name string, offset int64) bool {
	got, err := g.to.FetchOffsets(ctx, name)
	got.KeepFunc(func(o kadm.OffsetResponse) bool { return o.Err == nil && o.At >= offset })
	return err == nil && len(got[groupTopic]) == groupPartitions
}
