package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	waveCount = 30
	// The first wave is the one that moves. It has most of the partitions, so that its switch has about as much to do as that of all.
	firstWavePartitions = 60
	// wavesSettle and the windows together outlast the connections that only the start has needed.
	wavesSettle = 15 * time.Second
	wavesWindow = 9 * time.Second
)

// waving is one of two installations that differ only in their waves.
type waving struct {
	waves int
	end   func() // of its clusters
	s     *peer.Sites
	idle  []float64 // % of a core, by round
	conns int
}

// manyWaves measures what it costs to cut a mirror into waves.
func manyWaves(l *lab.Lab) *Scenario {
	both := []*waving{{waves: waveCount}, {}}
	s := &Scenario{
		Scenario: report.Scenario{
			Name:    "waves",
			Title:   plural(waveCount, "wave") + " beside none",
			Metrics: []string{"connections", "idle_cpu_pct", "fenced_p50_s"},
			Ratios:  []string{"connections", "idle_cpu_pct", "fenced_p50_s"},
			About: fmt.Sprintf("Two installations run side by side, "+
				"each with two sites that have one broker and one instance. Both mirror %d topics, ", waveCount) +
				fmt.Sprintf("each with a record in every partition and a group without members. "+
					"The first topic has %d partitions, and the others one. ", firstWavePartitions) +
				fmt.Sprintf("In one installation each topic has a wave. "+
					"First nobody writes or reads, and each round's CPU is that of both instances for %v. ", wavesWindow) +
				"Their TCP connections are counted once, after that. " +
				"Then each round has a switch there and back, while a producer writes to the first topic. " +
				"With waves it moves the first wave, and without them the whole mirror.",
		},
		Rounds: report.PublishedRounds,
		Finish: func() {
			for _, w := range both {
				if w.s != nil {
					w.s.End()
				}
				if w.end != nil {
					w.end()
				}
			}
		},
	}
	s.Prepare = func(ctx context.Context) error {
		if err := eachAtOnce(both, func(w *waving) error { return w.start(ctx, l) }); err != nil {
			return err
		}
		return eachAtOnce(both, func(w *waving) error { return w.rest(ctx, s.Rounds) })
	}
	for i, who := range []string{report.Subject, report.NoWaves} {
		s.Runs = append(s.Runs, Run{Peer: who, Warms: true, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
			w := both[i]
			pause, err := w.thereAndBack(ctx)
			if err != nil {
				return nil, fmt.Errorf("%w\n%s", err, w.s.Tail())
			}
			return one(map[string]float64{
				"connections":  float64(w.conns),
				"idle_cpu_pct": w.idle[max(round, 0)],
				"fenced_p50_s": pause,
			}, nil)
		}})
	}
	return s
}

func eachAtOnce(all []*waving, f func(*waving) error) error {
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, w := range all {
		wg.Go(func() { errs[i] = f(w) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func waveTopic(n int) string { return fmt.Sprint("topic", n) }

// start returns when the installation could switch.
func (w *waving) start(ctx context.Context, l *lab.Lab) (err error) {
	name := fmt.Sprint("waves-", w.waves)
	l, w.end, err = l.Replicated(ctx, name, 1, 1)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, switchPatience)
	defer cancel()
	cl, err := plainProducer(l.Source.Addr(1), kgo.UnknownTopicRetries(-1))
	if err != nil {
		return err
	}
	defer cl.Close()
	adm := kadm.NewClient(cl)
	var topics, entries []string
	var records []*kgo.Record
	for n := range waveCount {
		partitions := 1
		if n == 0 {
			partitions = firstWavePartitions
		}
		if _, err := adm.CreateTopic(ctx, int32(partitions), -1, nil, waveTopic(n)); err != nil {
			return fmt.Errorf("create topic %s: %w", waveTopic(n), err)
		}
		topics = append(topics, waveTopic(n))
		records = append(records, spread(waveTopic(n), partitions, partitions, make([]byte, 1<<10))...)
		entries = append(entries,
			fmt.Sprintf("{name: wave%d, clients: {ids: [client%[1]d]}, topics: [%s], groups: [of-%[2]s]}", n, waveTopic(n)))
	}
	if err := cl.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return fmt.Errorf("fill the topics: %w", err)
	}
	for _, topic := range topics {
		var read kadm.Offsets
		read.AddOffset(topic, 0, 1, -1)
		if err := adm.CommitAllOffsets(ctx, "of-"+topic, read); err != nil {
			return fmt.Errorf("commit an offset of topic %s: %w", topic, err)
		}
	}
	near := peer.LockstepOptions{Topics: topics, Extra: "waves: [" + strings.Join(entries[:w.waves], ", ") + "]"}
	far := near
	far.Profile = name
	w.s, err = peer.StartSites(ctx, l, near, far, switchPause)
	if err != nil {
		return err
	}
	if w.waves > 0 {
		w.s.Mirror = "wave0"
	}
	if err := w.s.AwaitReady(ctx, "far"); err != nil {
		return fmt.Errorf("%w\n%s", err, w.s.Tail())
	}
	return nil
}

// rest measures the idle instances.
func (w *waving) rest(ctx context.Context, rounds int) error {
	if err := lab.Sleep(ctx, wavesSettle); err != nil {
		return err
	}
	for range rounds {
		var near float64
		far, err := cpuPercent(w.s.Far.Pid(), func() (err error) {
			near, err = cpuPercent(w.s.Near.Pid(), func() error { return lab.Sleep(ctx, wavesWindow) })
			return err
		})
		w.idle = append(w.idle, near+far)
		if err != nil {
			return err
		}
	}
	for _, ls := range []*peer.Lockstep{w.s.Near, w.s.Far} {
		n, err := measure.Connections(ls.Pid())
		w.conns += n
		if err != nil {
			return err
		}
	}
	return nil
}

// thereAndBack switches twice under a producer, and returns for how many seconds the front was shut in the mean.
func (w *waving) thereAndBack(ctx context.Context) (seconds float64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, switchPatience)
	defer cancel()
	writer, err := startWriter(ctx, w.s.Near.Addr,
		spread(waveTopic(0), firstWavePartitions, firstWavePartitions, nil), kgo.ClientID("client0"))
	if err != nil {
		return 0, err
	}
	defer writer.end()
	for _, to := range []string{"far", "near"} {
		r, _, err := writer.through(ctx, w.s, to)
		if err != nil {
			return 0, err
		}
		seconds += float64(r.PauseMillis) / 2000
	}
	return seconds, nil
}
