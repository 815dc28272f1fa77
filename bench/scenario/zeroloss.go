package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	protectedTopic   = "protected"
	unprotectedTopic = "unprotected"
)

// zeroLoss compares what a producer pays for zero_loss with what it pays for a stretched cluster.
func zeroLoss(l *lab.Lab, o Options) []*Scenario {
	var out []*Scenario
	for i, ms := range report.ZeroLossDistances() {
		out = append(out, (&apart{way: way{Lab: l}, ms: ms}).scenario(o, i == 0)) // the later ones find the brokers warm
	}
	return append(out, faults(l, o))
}

// apart is an installation at two sites, and a cluster that is stretched between those.
type apart struct {
	way
	ms      int // of a round trip
	writers map[string]*writers
}

func (a *apart) scenario(o Options, warms bool) *Scenario {
	lasts := 1200 * time.Millisecond
	if o.Mode == Full {
		lasts = 20 * time.Second
	}
	s := &Scenario{
		Scenario: report.Scenario{
			Name: report.ZeroLossScenario(a.ms), Title: fmt.Sprintf("Zero loss, sites %d ms apart", a.ms), Chart: "ack_p99_ms",
			Metrics: []string{"ack_p50_ms", "ack_p99_ms", "produce_mb_s"}, Ratios: []string{"ack_p50_ms", "ack_p99_ms", "produce_mb_s"},
			Limits: []string{report.Unprotected},
			About: fmt.Sprintf("Each site has one broker, and relays add %d ms to a round trip between them. "+
				"Lockstep has an instance at each site, and the unprotected topic is mirrored by the same ones. "+
				"The stretched cluster has two replicas, min.insync.replicas=2, and all leaders at the producers' site. "+
				"Idempotent producers with acks=all send %d records of 1 KiB a second in all, to %d partitions, for %v. "+
				"A single producer has several requests in flight, which a stretched cluster answers one by one. Each of the %d has only one. "+
				"For MB/s, the single producer sends requests of 1 MiB as fast as it can, for a second or up to %s.",
				a.ms, steadyRate, lab.StretchedPartitions, lasts, report.ManyProducers, lab.MiB(floodBytes)),
		},
		Rounds:  report.PublishedRounds,
		Prepare: a.prepare,
		Finish:  a.close,
	}
	for _, name := range []string{report.Subject, report.Unprotected, report.Stretched} {
		s.Runs = append(s.Runs, Run{Peer: name, Warms: warms, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			samples, err := a.writers[name].measure(ctx, lasts, a.Count(floodBytes, 8<<20))
			if err == nil && name == report.Unprotected {
				err = a.caughtUp(ctx) // or the next peer would share the machine with the copy
			}
			return samples, err
		}})
	}
	return s
}

func (a *apart) prepare(ctx context.Context) error {
	stretched, err := a.Stretched(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(clear(ctx, a.Lab), lab.Clear(ctx, stretched.Cluster)); err != nil {
		return err
	}
	for _, at := range []lab.Relayed{a.FarSource, a.Near, stretched.Link} {
		if err := a.relay(ctx, at, time.Duration(a.ms)*time.Millisecond); err != nil {
			return err
		}
	}
	if err := errors.Join(
		stretched.Create(ctx, protectedTopic),
		lab.Create(ctx, a.Source, protectedTopic, lab.StretchedPartitions, nil),
		lab.Create(ctx, a.Source, unprotectedTopic, lab.StretchedPartitions, nil),
	); err != nil {
		return err
	}
	front, err := a.install(ctx)
	if err != nil {
		return err
	}
	a.writers = map[string]*writers{}
	for name, to := range map[string][2]string{
		report.Subject:     {front, protectedTopic},
		report.Unprotected: {front, unprotectedTopic},
		report.Stretched:   {stretched.Addr(1), protectedTopic},
	} {
		w := &writers{}
		a.writers[name], a.ends = w, append(a.ends, w.close)
		if err := w.connect(ctx, to[0], to[1]); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return a.caughtUp(ctx)
}

// install starts an instance at each site, and returns the front at the source's when the topic is protected.
func (a *apart) install(ctx context.Context) (front string, _ error) {
	var both []*peer.Lockstep
	for _, o := range []peer.LockstepOptions{
		{Dest: a.Near.Outer, Near: true, Profile: "zero-loss-front"},
		{Source: a.FarSource.Outer, Profile: "zero-loss-owner"},
	} {
		o.Topics = []string{protectedTopic, unprotectedTopic}
		o.Extra = "zero_loss: {topics: [" + protectedTopic + "]}"
		ls, err := peer.StartLockstep(ctx, a.Lab, o)
		if err != nil {
			return "", err
		}
		both, a.ends = append(both, ls), append(a.ends, ls.End)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for !both[0].Protects(ctx, protectedTopic) {
		if err := errors.Join(both[0].Ended(), both[1].Ended(), lab.Sleep(ctx, 100*time.Millisecond)); err != nil {
			return "", fmt.Errorf("the topic is not protected: %w\n%s\n%s", err, both[0].Tail(), both[1].Tail())
		}
	}
	return both[0].Addr, nil
}

// caughtUp waits until the destination has all of the unprotected topic.
func (a *apart) caughtUp(ctx context.Context) error {
	source, err := lab.Admin(a.Source)
	if err != nil {
		return err
	}
	defer source.Close()
	dest, err := lab.Admin(a.Dest)
	if err != nil {
		return err
	}
	defer dest.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for all := lab.Records(ctx, source, unprotectedTopic); lab.Records(ctx, dest, unprotectedTopic) < all; {
		if err := lab.Sleep(ctx, 50*time.Millisecond); err != nil {
			return fmt.Errorf("the copy does not catch up: %w", err)
		}
	}
	return nil
}
