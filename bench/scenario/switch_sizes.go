package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// sizes show how a switch goes with the size and the shape of an installation.
func sizes(l *lab.Lab) []*Scenario {
	all, each := int(l.Count(1000, 10)), int(l.Count(1000, busyPartitions))
	topics := int(l.Count(50, 2))
	return []*Scenario{
		sized{
			name:   "switch-written",
			title:  plural(all, "partition") + ", all written to",
			about:  "Each site has one broker and one instance.",
			topics: 1,
			each:   all,
			busy:   all,
			times:  4,
			lay:    onBrokers,
		}.scenario(l),
		sized{
			name: "switch-protected", title: "with zero_loss and sites 20 ms apart",
			about: "Each site has one broker and one instance, and relays add 20 ms to a round trip between them. " +
				"The topic is protected, so its writes also wait for the way back. The producer stays at the first site.",
			topics: 1, each: 15, busy: 15, times: 4, lay: protectedApart,
		}.scenario(l),
		switchAmongQuiet(l),
		sized{
			name: "switch-50000", title: fmt.Sprintf("%s, %d of them busy", plural(topics*each, "partition"), busyPartitions),
			about: "Both clusters are kfake, which runs inside the bench. " +
				"Only the destination's site has an instance, so nothing is copied back. `--max-pause` has its default.",
			topics: topics, each: each, busy: busyPartitions, times: 1, lay: onFakes,
		}.scenario(l),
		manyWaves(l),
	}
}

// sized is a switch at two sites under one producer.
type sized struct {
	name, title, about string
	topics, each       int
	busy               int // so many partitions of the first topic are written to
	times              int // a single switch needs no way back, and so only one instance
	// lay creates the topics, and says how each instance reaches the clusters.
	lay func(ctx context.Context, w *way, topics []string, each int) (near, far peer.LockstepOptions, err error)
}

func (z sized) scenario(l *lab.Lab) *Scenario {
	return &Scenario{
		Scenario: report.Scenario{
			Name: z.name, Title: "The switch, " + z.title,
			About: fmt.Sprintf("%s Every partition has records. An idempotent franz-go producer gives each of %s a record, "+
				"waits for all answers, and pauses for %v. Its wait is the longest such turn, and each offset must follow the one before.",
				z.about, plural(z.busy, "partition"), writerPause),
			Metrics: []string{"switches", "fenced_p50_s", "fenced_max_s", "producer_p50_s", "producer_max_s", "command_s"},
		},
		Rounds: 1,
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			w := &way{Lab: l}
			defer w.close()
			return one(z.run(ctx, w))
		}}},
	}
}

func (z sized) run(ctx context.Context, w *way) (map[string]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*switchPatience)
	defer cancel()
	var topics []string
	for n := range z.topics {
		topics = append(topics, fmt.Sprint(protectedTopic, n))
	}
	near, far, err := z.lay(ctx, w, topics, z.each)
	if err != nil {
		return nil, err
	}
	near.Topics = topics
	far.Topics = topics
	near.Profile = z.name + "-near"
	far.Profile = z.name + "-far"
	s, err := z.install(ctx, w.Lab, near, far)
	if err != nil {
		return nil, err
	}
	defer s.End()
	if err := s.AwaitReady(ctx, "far"); err != nil {
		return nil, fmt.Errorf("%w\n%s", err, s.Tail())
	}
	w.Logf("all partitions are mirrored")
	producer, err := startWriter(ctx, s.Near.Addr, spread(topics[0], z.busy, z.busy, nil))
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, s.Tail())
	}
	defer producer.end()
	var shut, waits, commands []float64
	steps := stepTimes{}
	for i := range z.times {
		if err := lab.Sleep(ctx, idleSettles); err != nil {
			return nil, err
		}
		r, wait, err := producer.through(ctx, s, []string{"far", "near"}[i%2])
		if err != nil {
			return nil, fmt.Errorf("switch %d: %w\n%s", i+1, err, s.Tail())
		}
		shut = append(shut, float64(r.PauseMillis)/1000)
		waits = append(waits, wait.Seconds())
		commands = append(commands, r.Took.Seconds())
		steps.add(r)
		w.Logf("switch %d of %d: shut for %.2f s, steps in ms %v; the producer waits %.2f s", i+1, z.times, shut[i], r.Steps, waits[i])
	}
	f, p := report.SpreadOf(shut), report.SpreadOf(waits)
	return steps.into(map[string]float64{
		"switches": float64(z.times), "fenced_p50_s": f.Median, "fenced_max_s": f.Max, "producer_p50_s": p.Median, "producer_max_s": p.Max,
		"command_s": report.SpreadOf(commands).Median,
	}), nil
}

func (z sized) install(ctx context.Context, l *lab.Lab, near, far peer.LockstepOptions) (*peer.Sites, error) {
	if z.times > 1 {
		return peer.StartSites(ctx, l, near, far, 0)
	}
	ls, err := peer.StartLockstep(ctx, l, far)
	return peer.Alone(ls), err
}

func onBrokers(ctx context.Context, w *way, topics []string, each int) (near, far peer.LockstepOptions, err error) {
	if err := clear(ctx, w.Lab); err != nil {
		return near, far, err
	}
	w.ends = append(w.ends, func() { tidy(ctx, w.Lab) })
	for _, topic := range topics {
		if err := lab.Create(ctx, w.Source, topic, each, nil); err != nil {
			return near, far, err
		}
	}
	return near, far, writeOnce(ctx, w.Source.Addr(1), topics, each)
}

func protectedApart(ctx context.Context, w *way, topics []string, each int) (near, far peer.LockstepOptions, err error) {
	const roundTrip = 20 * time.Millisecond
	near, far, err = onBrokers(ctx, w, topics, each)
	near.Dest, far.Source = w.Near.Outer, w.FarSource.Outer
	near.Extra = "zero_loss: {topics: [" + topics[0] + "]}"
	far.Extra = near.Extra
	return near, far, errors.Join(err, w.relay(ctx, w.FarSource, roundTrip), w.relay(ctx, w.Near, roundTrip))
}

// onFakes serves where a broker on a small machine doesn't hold the partitions.
func onFakes(ctx context.Context, w *way, topics []string, each int) (near, far peer.LockstepOptions, err error) {
	src, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("source"), kfake.SeedTopics(int32(each), topics...))
	if err != nil {
		return near, far, err
	}
	w.ends = append(w.ends, src.Close)
	dst, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("destination"))
	if err != nil {
		return near, far, err
	}
	w.ends = append(w.ends, dst.Close)
	near.Source, near.Dest = src.ListenAddrs()[0], dst.ListenAddrs()[0]
	return near, near, writeOnce(ctx, near.Source, topics, each)
}
