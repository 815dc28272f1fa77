package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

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
				"The other partitions lie in topics of " + plural(quietTopicSize, "partition") + ". Each has one record, and an offset of a group without members. " +
				"Both clusters have one broker. `--max-pause` is " + switchPause.String() + ", so that a slow switch is measured instead of given up.",
			Metrics: []string{
				"switches", "given_up", "fenced_p50_s", "fenced_max_s", "producer_p50_s", "consumer_p50_s", "missing", "doubled", "out_of_order", "skipped", "api_errors",
			},
		},
		Rounds: 1,
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
			site, end, err := l.Replicated(ctx, "switch-10000", 1, 1)
			if err != nil {
				return nil, err
			}
			defer end()
			m := &moving{l: site, turn: round + 1, partitions: busyPartitions, quietTopics: topics, times: int(l.Count(report.PublishedRounds, 2))}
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
		if err = errors.Join(err, made.Error()); err != nil {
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
