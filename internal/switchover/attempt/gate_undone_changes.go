package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// changesGate is a gate for a switch back to a source that doesn't mirror the destination. It warns of topic configs and log start offsets
// that were changed on the destination. Lockstep doesn't apply such changes to the source, so the clients would find the old values there.
// undoneGates warns of the topics and partitions that only one cluster has.
func (s *switchLeader) changesGate(ctx context.Context, m *switchover.Mirror) switchover.Gate {
	const name = "changed settings"
	here, errHere := readTopicSettings(ctx, m.Destination, s.MovedTopics(m))
	there, err := readTopicSettings(ctx, m.Source, s.MovedTopics(m))
	err = cmp.Or(errHere, err)
	if err != nil {
		return switchover.NotKnown(name, "whether topics were changed here", err, "compare the topics of both clusters")
	}
	undone := map[string][]string{}
	note := func(topic, what string) { undone[what] = append(undone[what], topic) }
	for topic, h := range here {
		t := there[topic]
		if t == nil {
			continue
		}
		if keys := h.differingConfigs(t); len(keys) > 0 {
			note(topic, "would have other values of "+strings.Join(keys, ", "))
		}
		for p, start := range h.starts {
			if e := s.View.Partition(topic, p); e != nil && e.Record != nil && startsAbove(e.Record, start, t.starts[p]) {
				note(topic, "may have records again that were deleted here")
				break
			}
		}
	}
	if len(undone) == 0 {
		return switchover.Gate{Name: name, Level: switchover.OK, Text: "no topic was given other configs or purged here"}
	}
	var texts []string
	for _, what := range slices.Sorted(maps.Keys(undone)) {
		texts = append(texts, "topic "+switchover.FirstFew(slices.Sorted(slices.Values(undone[what])))+" "+what)
	}
	return switchover.Warn(name, strings.Join(texts, "; "), "make the same changes on the source, or "+mirrorBackRemedy)
}

// startsAbove reports whether the start offset that clients see in a failed-over log may be above the given offset. physical is the log
// start offset at the broker.
//
// The start offset is only estimated. It is the offset at which the failover took place, minus the number of offsets that the broker still
// has before that point. Transaction markers on the source make the estimate too high, and hidden batches in the copy make it too low.
func startsAbove(r *ledger.PartitionState, physical, offset int64) bool {
	if physical == 0 || r.Left == nil {
		return false
	}
	open := r.Log.Open()
	return open != nil && r.Left.Offset-max(open.PStart-physical, 0) > offset
}

// topicSettings holds what an administrator can change about a topic: its configs and its partitions' log start offsets. The check before a
// switch back compares these settings between the clusters.
type topicSettings struct {
	starts  map[int32]int64
	configs ask.Configs
}

// differingConfigs returns the config keys whose values differ between two topics, and that at least one of the topics sets explicitly.
func (a *topicSettings) differingConfigs(b *topicSettings) (keys []string) {
	for key, value := range a.configs.Values {
		other, known := b.configs.Values[key]
		if !known || value == other {
			continue
		}

		// Report the key only if one of the topics sets it explicitly (Own). Otherwise the difference comes from the brokers' defaults, and
		// nobody has changed the topic.
		if a.configs.Own[key] || b.configs.Own[key] {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func readTopicSettings(
	ctx context.Context,
	cl *kgo.Client,
	wanted func(topic string, internal bool) bool,
) (map[string]*topicSettings, error) {
	_, topics, err := ends.Topics(ctx, cl, wanted)
	if len(topics) == 0 {
		return nil, err
	}
	starts, err := ask.Offsets(ctx, cl, logread.Start, topics...)
	if err != nil {
		return nil, fmt.Errorf("list log starts: %w", err)
	}
	configs, err := ask.TopicConfigs(ctx, cl, topics...)
	if err != nil {
		return nil, fmt.Errorf("describe configs: %w", err)
	}
	settings := map[string]*topicSettings{}
	for _, topic := range topics {
		settings[topic] = &topicSettings{map[int32]int64{}, configs[topic]}
	}
	for k, start := range starts.Known() {
		settings[k.Topic].starts[k.Partition] = start
	}
	return settings, nil
}
