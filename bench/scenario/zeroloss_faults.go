package scenario

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	faultPartitions = 12
	faultRounds     = 3
	faultPause      = 20 * time.Millisecond
	// hangsFor is longer than a take-over, and shorter than a session.
	hangsFor = 5 * time.Second
)

// faulty is an installation whose standby has three brokers and two instances.
type faulty struct {
	way
	admin            *kadm.Client // of the standby
	near             *peer.Lockstep
	far              [2]*peer.Lockstep
	protected, plain *writer
	topics           []string // that are mirrored; all but the first are yet to be created
	created          int
}

// faults measures how long protected writes wait when something fails at the standby's site.
func faults(l *lab.Lab, o Options) *Scenario {
	f := &faulty{way: way{Lab: l}, topics: []string{protectedTopic}}
	for n := range 2 * max(faultRounds, o.Rounds) {
		f.topics = append(f.topics, fmt.Sprint("new-", n))
	}
	return &Scenario{
		Scenario: report.Scenario{
			Name:    report.FaultsScenario,
			Title:   "Zero loss, faults at the standby's site",
			Metrics: []string{"gap_s", "plain_gap_s", "added_gap_s"},
			About: fmt.Sprintf("The standby has three brokers with Kafka's default timeouts, and two instances; "+
				"the primary has one of each, and no distance lies between them. "+
				"An idempotent producer gives each of %d protected partitions a record, waits for all answers, and pauses for %v. "+
				"Its gap is the longest such turn, from the fault until "+
				"the instance or broker is back. A plain producer does the same on the standby's brokers. An instance hangs for %v.",
				faultPartitions, faultPause, hangsFor),
		},
		Rounds: faultRounds, Prepare: f.prepare, Finish: f.close,
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, _ int) ([]report.Sample, error) { return f.round(ctx) }}},
	}
}

func (f *faulty) prepare(ctx context.Context) (err error) {
	if err := clear(ctx, f.Lab); err != nil {
		return err
	}
	site, end, err := f.Standby(ctx)
	if err != nil {
		return err
	}
	f.Lab, f.ends = site, append(f.ends, end)
	f.admin, err = lab.Admin(f.Dest)
	if err != nil {
		return err
	}
	f.ends = append(f.ends, f.admin.Close)
	if err := errors.Join(lab.Create(ctx, f.Source, protectedTopic, faultPartitions, nil), lab.Create(ctx, f.Dest, "plain", faultPartitions, nil)); err != nil {
		return err
	}
	for i, ls := range []**peer.Lockstep{&f.near, &f.far[0], &f.far[1]} {
		o := peer.LockstepOptions{Near: ls == &f.near, Machine: i, Topics: f.topics, Extra: `zero_loss: {topics: [".*"]}`}
		*ls, err = peer.StartLockstep(ctx, f.Lab, o)
		if err != nil {
			return err
		}
		f.ends = append(f.ends, (*ls).End)
	}
	if err := f.settle(ctx); err != nil {
		return err
	}
	// A short back-off keeps the library's own waits out of both gaps.
	quick := kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond })
	f.protected, err = startPaced(ctx, faultPause, f.near.Addr, spread(protectedTopic, faultPartitions, faultPartitions, nil), quick)
	if err != nil {
		return err
	}
	f.ends = append(f.ends, f.protected.end)
	f.plain, err = startPaced(ctx, faultPause, f.Dest.Addr(1), spread("plain", faultPartitions, faultPartitions, nil), quick)
	if err == nil {
		f.ends = append(f.ends, f.plain.end)
	}
	return err
}

// settle waits until all is as before a fault.
func (f *faulty) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		topics, err := f.admin.ListTopicsWithInternal(ctx)
		protected := err == nil && f.near.Protects(ctx, protectedTopic)
		whole := protected && f.far[0].Shares(ctx) == ledger.Partitions/2 && f.far[1].Shares(ctx) == ledger.Partitions/2
		topics.EachPartition(func(p kadm.PartitionDetail) { whole = whole && len(p.ISR) == len(p.Replicas) })
		if whole {
			return lab.Sleep(ctx, time.Second)
		}
		if err := lab.Sleep(ctx, 200*time.Millisecond); err != nil {
			return fmt.Errorf("the installation does not recover: %w\n%s\n%s\n%s", err, f.near.Tail(), f.far[0].Tail(), f.far[1].Tail())
		}
	}
}

func (f *faulty) round(ctx context.Context) (samples []report.Sample, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	a, b := f.far[0], f.far[1]
	var first time.Duration // of a new topic's write
	for _, event := range []struct {
		name string
		do   func() error
	}{
		{report.InstanceKilled, func() error { return errors.Join(a.Kill(), f.protected.await(ctx, 10), a.Restart(ctx)) }},
		{report.InstanceHangs, func() error {
			return errors.Join(b.Signal(syscall.SIGSTOP), lab.Sleep(ctx, hangsFor), b.Signal(syscall.SIGCONT), lab.Sleep(ctx, time.Second))
		}},
		{report.InstanceRestarts, func() error { return b.Restart(ctx) }},
		{report.InstanceReloads, func() error { return errors.Join(a.Reload(), lab.Sleep(ctx, time.Second)) }},
		{report.NewTopic, func() (err error) { first, err = f.firstWrite(ctx); return err }},
		{report.NewTopicAfterKill, func() (err error) {
			err = a.Kill()
			if err == nil {
				first, err = f.firstWrite(ctx)
			}
			return errors.Join(err, a.Restart(ctx))
		}},
		{report.BrokerRestarts, func() error { return f.withoutBroker(ctx, true, f.Dest.Stop) }},
		{report.BrokerDies, func() error { return f.withoutBroker(ctx, false, f.Dest.Kill) }},
		{report.CoordinatorDies, func() error { return f.withoutBroker(ctx, true, f.Dest.Kill) }},
	} {
		first = 0
		f.protected.mark()
		f.plain.mark()
		if err := errors.Join(event.do(), f.settle(ctx), f.protected.await(ctx, 2), f.plain.await(ctx, 2)); err != nil {
			return samples, fmt.Errorf("%s: %w", event.name, err)
		}
		gap, err := f.protected.gap()
		if err != nil {
			return samples, fmt.Errorf("%s: %w", event.name, err)
		}
		v := map[string]float64{"gap_s": first.Seconds()}
		plain, _ := f.plain.gap()
		if first == 0 { // a retry of the plain producer is not Lockstep's matter
			v = map[string]float64{"gap_s": gap.Seconds(), "plain_gap_s": plain.Seconds(), "added_gap_s": (gap - plain).Seconds()}
		}
		samples = append(samples, report.Sample{Case: event.name, Values: v})
		if err := f.balance(ctx); err != nil {
			return samples, err
		}
	}
	return samples, nil
}

// withoutBroker ends the coordinator of Lockstep's group or another broker, and starts it again when writes go on.
func (f *faulty) withoutBroker(ctx context.Context, coordinator bool, end func(id int) error) error {
	found := f.admin.FindGroupCoordinators(ctx, ledger.Group)[ledger.Group]
	if found.Err != nil {
		return found.Err
	}
	id := int(found.NodeID)
	if !coordinator {
		id = id%f.Dest.Brokers() + 1
	}
	return errors.Join(end(id), f.protected.await(ctx, 50), f.Dest.StartBroker(ctx, id))
}

// balance gives a broker that has returned its leaders back, so that the next fault hits some.
func (f *faulty) balance(ctx context.Context) error {
	elected, err := f.admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, nil)
	for _, partitions := range elected {
		for _, p := range partitions {
			if p.Err == nil {
				return lab.Sleep(ctx, 3*time.Second)
			}
		}
	}
	return err
}

// firstWrite creates a topic, and returns how long a record for each of its partitions takes.
func (f *faulty) firstWrite(ctx context.Context) (time.Duration, error) {
	f.created++
	topic := f.topics[f.created]
	if err := lab.Create(ctx, f.Source, topic, 3, nil); err != nil {
		return 0, err
	}
	cl, err := plainProducer(f.near.Addr)
	if err != nil {
		return 0, err
	}
	defer cl.Close()
	began := time.Now()
	err = cl.ProduceSync(ctx, spread(topic, 3, 3, []byte("first"))...).FirstErr()
	return time.Since(began), err
}
