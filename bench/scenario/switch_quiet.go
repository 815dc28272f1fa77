package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	busyPartitions = 200
	quietTopics    = 98
	quietTopicSize = 100
)

// switchAmongQuiet is the switch of a large installation, where few partitions are written to.
func switchAmongQuiet(l *lab.Lab) *Scenario {
	topics := int(l.Count(quietTopics, 1))
	return &Scenario{
		Scenario: report.Scenario{
			Name:  "switch-10000",
			Title: fmt.Sprintf("The switch, %s, %d of them busy", plural(busyPartitions+topics*quietTopicSize, "partition"), busyPartitions),
			About: "The twenty clients of the other switches write 1,000 records/s to the busy partitions, " +
				"while `lockstep switch` moves them there and back by turns. " +
				"The other partitions lie in topics of " + plural(quietTopicSize, "partition") +
				". Each has one record, and an offset of a group without members. " +
				"Each site has one broker and one instance. `--max-pause` is " + switchPause.String() +
				", so that a slow switch is measured instead of given up. " +
				"At the end, one producer writes to the busy partitions, the source's broker and instance are killed, and `--lost` follows.",
			Metrics: []string{
				"switches", "given_up", "fenced_p50_s", "fenced_max_s", "producer_p50_s",
				"consumer_p50_s", "missing", "doubled", "out_of_order", "skipped", "api_errors",
				"lost_first_s", "lost_all_s",
			},
		},
		Rounds: 1,
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
			site, end, err := l.Replicated(ctx, "switch-10000", 1, 1)
			if err != nil {
				return nil, err
			}
			defer end()
			m := &moving{l: site, turn: round + 1, partitions: busyPartitions, quietTopics: topics, times: 2} // they end at the source
			return m.run(ctx, (*moving).byLockstep)
		}}},
	}
}

// makeQuiet creates the topics that no client uses, and returns their names.
func (m *moving) makeQuiet(ctx context.Context) (names []string, _ error) {
	if m.quietTopics == 0 {
		return nil, nil
	}
	adm, err := lab.Admin(m.l.Source)
	if err != nil {
		return nil, err
	}
	defer adm.Close()
	adm.SetTimeoutMillis(int32(switchPatience.Milliseconds()))
	for n := range m.quietTopics {
		names = append(names, fmt.Sprint("quiet", n))
	}
	for some := range slices.Chunk(names, 50) { // a controller takes at most 10,000 changes in one request
		made, err := adm.CreateTopics(ctx, quietTopicSize, -1, nil, some...)
		err = errors.Join(err, made.Error())
		if err != nil {
			return nil, fmt.Errorf("create the quiet topics: %w", err)
		}
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(m.l.Source.Addr(1)), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.UnknownTopicRetries(-1))
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	var records []*kgo.Record
	var offsets kadm.Offsets
	for _, topic := range names {
		for p := range int32(quietTopicSize) {
			records = append(records, &kgo.Record{Topic: topic, Partition: p, Value: make([]byte, 1<<10)})
			offsets.AddOffset(topic, p, 1, -1)
		}
	}
	if err := cl.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return nil, fmt.Errorf("fill the quiet topics: %w", err)
	}
	m.l.Logf("%s are filled", plural(len(records), "quiet partition"))
	return names, adm.CommitAllOffsets(ctx, "quiet", offsets)
}

// loseSource times a failover, and adds that to the values.
func (m *moving) loseSource(ctx context.Context, s *peer.Sites, values map[string]float64) error {
	ctx, cancel := context.WithTimeout(ctx, switchPatience)
	defer cancel()
	m.crowd.Close()
	var busy []*kgo.Record
	for _, topic := range m.crowd.Topics() {
		busy = append(busy, spread(topic, m.partitions/crowdTopics, m.partitions/crowdTopics, nil)...)
	}
	w, err := startWriter(ctx, s.Far.Addr, busy)
	if err != nil {
		return err
	}
	defer w.end()
	if err := errors.Join(s.AwaitReady(ctx, "far"), lab.Sleep(ctx, idleSettles), m.l.Source.Kill(1), s.Near.Kill()); err != nil {
		return err
	}
	if err := lab.Sleep(ctx, 5*time.Second); err != nil { // no operator is quicker
		return err
	}
	w.mark()
	began := time.Now()
	var both errgroup.Group
	both.Go(func() error {
		r, err := s.Fail(ctx)
		m.l.Logf("--lost: shut for %d ms, steps in ms %v", r.PauseMillis, r.Steps)
		err = cmp.Or(err, r.Err())
		if err != nil {
			cancel()
		}
		return err
	})
	err = w.await(ctx, 1)
	w.mu.Lock()
	values["lost_first_s"] = w.first.Sub(began).Seconds()
	values["lost_all_s"] = time.Since(began).Seconds()
	w.mu.Unlock()
	return errors.Join(err, both.Wait())
}
