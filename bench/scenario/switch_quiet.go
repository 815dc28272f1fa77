package scenario

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/bench/lab"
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
			Name: "switch-10000", Title: fmt.Sprintf("The switch, %s, %d of them busy", plural(busyPartitions+topics*quietTopicSize, "partition"), busyPartitions),
			About: "The twenty clients of the other switches write 1,000 records/s to the busy partitions, while `lockstep switch` moves them there and back by turns. " +
				"The other partitions lie in topics of " + plural(quietTopicSize, "partition") + ". Each has four records of 1 KiB, and an offset of a group without members. " +
				"Both clusters have one broker. `--max-pause` is " + switchPause.String() + ", so that a slow switch is measured instead of given up.",
			Metrics: []string{
				"switches", "given_up", "fenced_p50_s", "fenced_max_s", "producer_p50_s", "consumer_p50_s", "missing", "doubled", "out_of_order", "skipped", "api_errors",
			},
		},
		Rounds: 1,
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
			defer tidy(ctx, l)
			m := &moving{l: l, turn: round + 1, partitions: busyPartitions, quietTopics: topics, times: int(l.Count(report.PublishedRounds, 2))}
			return m.run(ctx, (*moving).byLockstep)
		}}},
	}
}

// makeQuiet creates the topics that no client uses, and returns their names.
func (m *moving) makeQuiet(ctx context.Context) (names []string, _ error) {
	if m.quietTopics == 0 {
		return nil, nil
	}
	const records = 4
	var offsets kadm.Offsets
	g, filling := errgroup.WithContext(ctx)
	g.SetLimit(4)
	for n := range m.quietTopics {
		s := lab.Shape{Topic: fmt.Sprint("quiet", n), Partitions: quietTopicSize, Bytes: quietTopicSize * records << 10, Record: 1 << 10, Min: records, Max: records}
		names = append(names, s.Topic)
		for p := range int32(s.Partitions) {
			offsets.AddOffset(s.Topic, p, records, -1)
		}
		g.Go(func() error {
			err := lab.Create(filling, m.l.Source, s.Topic, s.Partitions, nil)
			if err == nil {
				_, err = lab.Produce(filling, m.l.Source.Addr(1), s)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	adm, err := lab.Admin(m.l.Source)
	if err != nil {
		return nil, err
	}
	defer adm.Close()
	return names, adm.CommitAllOffsets(ctx, "quiet", offsets)
}
