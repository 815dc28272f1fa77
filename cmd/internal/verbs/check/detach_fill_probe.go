package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
)

// This file tries a fill on a temporary test topic, to find out whether the destination allows fills and how fast they are.

const (
	// worthMeasuring decides whether `lockstep check` measures the speed of a fill. The command first estimates how long filling the
	// mirror's partitions would take on idle brokers. If the estimate exceeds worthMeasuring, it spends a few seconds on measuring the real
	// rate.
	worthMeasuring = 10 * time.Second
	probeRounds    = 4
	probeTimeout   = 15 * time.Second
)

// compactOnlyTopics returns the given source topics whose cleanup.policy has compact but not delete. Brokers refuse DeleteRecords for such
// topics.
func compactOnlyTopics(ctx context.Context, src *checkedCluster, topics []string) (found []string, _ error) {
	configs, err := ask.TopicConfigs(ctx, src.cl, topics...)
	for topic, c := range configs {
		if c.Compacts() && !c.Deletes() {
			found = append(found, topic)
		}
	}
	slices.Sort(found)
	return found, err
}

// tryFillPolicy tests whether the destination allows a compacted topic's cleanup.policy to be changed, as a fill requires. It returns the
// destination's error. topics is the number of compacted topics to fill. If that number is 0, nothing is tested.
func tryFillPolicy(ctx context.Context, m *config.Mirror, dst *checkedCluster, topics int) (refusal error) {
	if topics > 0 {
		// Other checks report a destination that refuses to create a compacted topic.
		_ = withProbeTopic(ctx, m, dst, "compact", 1, func(ctx context.Context) error {
			refusal = fill.TryPolicy(ctx, dst.cl, probeTopic)
			return nil
		})
	}
	return refusal
}

// estimateFillPace estimates how fast the given fills will run. basis is a phrase for the operator that says what the estimate is based on.
func estimateFillPace(
	ctx context.Context,
	m *config.Mirror,
	dst *checkedCluster,
	fills []int64,
	total int64,
) (pace fill.Speed, basis string) {
	streams := min(len(fills), fill.MaxConcurrent)
	pace = fill.UsualSpeed(min(len(dst.meta.Brokers), streams))
	basis = "if the brokers are idle"
	if pace.Duration(total, slices.Max(fills)) > worthMeasuring {
		err := withProbeTopic(ctx, m, dst, "delete", streams, func(ctx context.Context) error {
			measured, err := fill.Measure(ctx, dst.cl, probeTopic, streams, time.Second, probeRounds)
			if err == nil {
				pace = measured
				basis = "at the rate that the brokers have just taken in topic " + probeTopic
			}
			return err
		})
		if err != nil {
			basis += fmt.Sprintf(" (a trial has failed: %s)", plain.Cause(err.Error()))
		}
	}
	if limit := float64(m.MaxBytesPerSecond) / float64(fill.Bytes(1e6)) * 1e6; limit > 0 && limit < pace.Rate {
		return fill.Speed{Rate: limit, Streams: 1}, "under max_bytes_per_second"
	}
	return pace, basis
}

// withProbeTopic creates the test topic with the given cleanup.policy, calls f, and deletes the topic again.
func withProbeTopic(
	ctx context.Context,
	m *config.Mirror,
	dst *checkedCluster,
	policy string,
	partitions int,
	f func(context.Context) error,
) (err error) {
	limited, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	create := func() error {
		_, err := dst.adm.CreateTopic(limited, int32(partitions), int16(cmp.Or(m.ReplicationFactor, -1)),
			map[string]*string{"cleanup.policy": &policy}, probeTopic)
		return err
	}
	// The brokers may still be deleting the test topic of the previous call.
	for tries, pauses := 0, backoff.New(50*time.Millisecond, time.Second); ; tries++ {
		err = create()
		if !errors.Is(err, kerr.TopicAlreadyExists) || tries == 6 || !pauses.Sleep(limited) {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("create topic %s: %w", probeTopic, err)
	}
	defer func() {
		// Delete the topic even if ctx has ended, because the topic may hold many of the fill's empty records.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), connectTimeout)
		defer cancel()
		if _, failure := dst.adm.DeleteTopic(ctx, probeTopic); failure != nil {
			err = fmt.Errorf("delete topic %s by hand: %w", probeTopic, failure)
		}
	}()
	for {
		dst.cl.PurgeTopicsFromClient(probeTopic) // the client may have cached the id of an earlier test topic
		if t, err := ask.Topic(limited, dst.cl, probeTopic); err == nil && len(t.Partitions) == partitions {
			return f(limited)
		}
		if !backoff.Sleep(limited, 50*time.Millisecond) {
			return fmt.Errorf("topic %s doesn't appear: %w", probeTopic, limited.Err())
		}
	}
}
