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

// This file tries a fill on the probe's topic.

const (
	// worthMeasuring is how long a fill must take on idle brokers, before the check spends seconds on measuring it.
	worthMeasuring = 10 * time.Second
	probeTurns     = 4
	probeLimit     = 15 * time.Second
)

// compactedOnly returns those of the source's topics that refuse DeleteRecords.
func compactedOnly(ctx context.Context, src *side, topics []string) (found []string, _ error) {
	configs, err := ask.TopicConfigs(ctx, src.cl, topics...)
	for topic, c := range configs {
		if c.Compacts() && !c.Deletes() {
			found = append(found, topic)
		}
	}
	slices.Sort(found)
	return found, err
}

// tryFillPolicy returns what the destination says to the change of policy that some compacted topics need for their fill.
func tryFillPolicy(ctx context.Context, m *config.Mirror, dst *side, topics int) (answer error) {
	if topics > 0 {
		// Other steps report a destination that refuses to create such a topic.
		_ = onProbe(ctx, m, dst, "compact", 1, func(ctx context.Context) error {
			answer = fill.TryPolicy(ctx, dst.cl, probeTopic)
			return nil
		})
	}
	return answer
}

// fillPace returns how fast some fills will go, and words what that rests on.
func fillPace(ctx context.Context, m *config.Mirror, dst *side, fills []int64, total int64) (pace fill.Speed, basis string) {
	streams := min(len(fills), fill.MaxConcurrent)
	pace = fill.UsualSpeed(min(len(dst.meta.Brokers), streams))
	basis = "if the brokers are idle"
	if pace.Duration(total, slices.Max(fills)) > worthMeasuring {
		err := onProbe(ctx, m, dst, "delete", streams, func(ctx context.Context) error {
			measured, err := fill.Measure(ctx, dst.cl, probeTopic, streams, time.Second, probeTurns)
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

// onProbe calls f while the probe's topic exists with the given policy.
func onProbe(ctx context.Context, m *config.Mirror, dst *side, policy string, partitions int, f func(context.Context) error) (err error) {
	limited, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	create := func() error {
		_, err := dst.adm.CreateTopic(limited, int32(partitions), int16(cmp.Or(m.ReplicationFactor, -1)),
			map[string]*string{"cleanup.policy": &policy}, probeTopic)
		return err
	}
	// The brokers may still be deleting the topic of the previous probe.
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
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), connectTimeout) // the topic may hold much filler
		defer cancel()
		if _, failure := dst.adm.DeleteTopic(ctx, probeTopic); failure != nil {
			err = fmt.Errorf("delete topic %s by hand: %w", probeTopic, failure)
		}
	}()
	for {
		dst.cl.PurgeTopicsFromClient(probeTopic) // it may still know the id of an earlier probe
		if t, err := ask.Topic(limited, dst.cl, probeTopic); err == nil && len(t.Partitions) == partitions {
			return f(limited)
		}
		if !backoff.Sleep(limited, 50*time.Millisecond) {
			return fmt.Errorf("topic %s doesn't appear: %w", probeTopic, limited.Err())
		}
	}
}
