package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// This file holds what the scenarios with a steady load share.

// turnLimit ends a turn that waits in vain, so that the following scenarios keep their time.
const turnLimit = 2 * time.Minute

// lasts is how long a steady load is measured.
func (o Options) lasts() time.Duration {
	if o.Mode == Full {
		return time.Minute
	}
	return 6 * time.Second
}

func (o Options) rounds() int {
	if o.Mode == Quick {
		return 2
	}
	return report.PublishedRounds
}

// The names of the plain consumer and producer in Go.
const (
	copier      = "kgo copier"
	tunedCopier = "kgo copier, tuned"
)

// until waits for a condition as long as the peer runs.
func until(ctx context.Context, p *peer.Process, what string, holds func() bool) error {
	for !holds() {
		if err := errors.Join(p.Ended(), lab.Sleep(ctx, 20*time.Millisecond)); err != nil {
			return fmt.Errorf("waiting for %s: %w\n%s", what, err, p.Tail())
		}
	}
	return nil
}

// startMirrored starts a Lockstep, and returns when it has mirrored all of data.
func startMirrored(ctx context.Context, l *lab.Lab, data lab.Data, profile string) (*peer.Lockstep, error) {
	ls, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{Topics: []string{data.Topic}, Profile: profile})
	if err != nil {
		return nil, err
	}
	_, err = (&copying{l: l, proc: ls.Process, data: data, dst: data.Topic, began: time.Now(), whole: true}).watch(ctx)
	if err != nil {
		ls.End()
		return nil, err
	}
	return ls, nil
}

// startSwitched is startMirrored, and then switches. Only so do clients get to the copy.
func startSwitched(ctx context.Context, l *lab.Lab, data lab.Data, profile string) (*peer.Lockstep, error) {
	ls, err := startMirrored(ctx, l, data, profile)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, turnLimit)
	defer cancel()
	s := peer.Alone(ls)
	err = s.AwaitReady(ctx, "far")
	if err == nil {
		var r peer.Attempt
		r, err = s.Switch(ctx, "far")
		err = cmp.Or(err, r.Err())
	}
	if err != nil {
		ls.End()
		return nil, fmt.Errorf("switch to the copy: %w\n%s", err, s.Tail())
	}
	return ls, nil
}

// usageDuring measures a peer and the source's broker while work runs.
func usageDuring(l *lab.Lab, p *peer.Process, work func() error) (map[string]float64, error) {
	c := copying{l: l, proc: p}
	before, err := c.read(0)
	if err != nil {
		return nil, err
	}
	if err := work(); err != nil {
		return nil, err
	}
	after, err := c.read(0)
	if err != nil {
		return nil, err
	}
	percent := func(cpu time.Duration) float64 { return 100 * cpu.Seconds() / after.at.Sub(before.at).Seconds() }
	return map[string]float64{
		"cpu_pct": percent(after.proc.CPU - before.proc.CPU), "source_cpu_pct": percent(after.source.CPU - before.source.CPU),
		"rss_mb": float64(after.proc.Peak) / 1e6,
	}, nil
}

// cpuPercent returns how much of one core a process needs while work runs.
func cpuPercent(pid int, work func() error) (float64, error) {
	began := time.Now()
	before, err := measure.Process(pid)
	err = errors.Join(err, work())
	if err != nil {
		return 0, err
	}
	after, err := measure.Process(pid)
	return 100 * (after.CPU - before.CPU).Seconds() / time.Since(began).Seconds(), err
}

// plainProducer neither waits nor compresses, and its records name their partition.
func plainProducer(addr string, more ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(addr), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(100 * time.Millisecond),
	}, more...)...)
}

// spread returns n records that go to the partitions in turn.
func spread(topic string, partitions, n int, value []byte) []*kgo.Record {
	out := make([]*kgo.Record, n)
	for i := range out {
		out[i] = &kgo.Record{Topic: topic, Partition: int32(i % partitions), Value: value}
	}
	return out
}
