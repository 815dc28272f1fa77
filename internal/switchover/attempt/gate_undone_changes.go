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

// changesGate names the configs and log starts that a way back without a peer would undo, because Lockstep changes no
// topic on a source. undoneGates names the topics and partitions that only one side has.
func (s *leader) changesGate(ctx context.Context, m *switchover.Mirror) switchover.Gate {
	const name = "changed settings"
	here, errHere := readShapes(ctx, m.Destination, s.Concerns(m))
	there, err := readShapes(ctx, m.Source, s.Concerns(m))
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
		if keys := h.otherConfigs(t); len(keys) > 0 {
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
		texts = append(texts, "topic "+switchover.Some(slices.Sorted(slices.Values(undone[what])))+" "+what)
	}
	return switchover.Warn(name, strings.Join(texts, "; "), "make the same changes on the source, or "+letItFollow)
}

// startsAbove reports whether a stopped log with a certain physical start may begin above an offset. It counts back from
// the stop, so markers on the source make it err towards yes, and dead batches here towards no.
func startsAbove(r *ledger.PartitionState, physical, offset int64) bool {
	if physical == 0 || r.Left == nil {
		return false
	}
	open := r.Log.Open()
	return open != nil && r.Left.Offset-max(open.PStart-physical, 0) > offset
}

// shape is what administrators can change about a topic.
type shape struct {
	starts  map[int32]int64
	configs ask.Configs
}

// otherConfigs returns the keys that one of two topics sets, and whose values differ.
func (a *shape) otherConfigs(b *shape) (keys []string) {
	for key, value := range a.configs.Values {
		other, known := b.configs.Values[key]
		if !known || value == other {
			continue
		}

		// Own says that a topic sets the key itself. If neither does, only the brokers' defaults differ, and no change would be undone.
		if a.configs.Own[key] || b.configs.Own[key] {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func readShapes(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (map[string]*shape, error) {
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
	shapes := map[string]*shape{}
	for _, topic := range topics {
		shapes[topic] = &shape{map[int32]int64{}, configs[topic]}
	}
	for k, start := range starts.Known() {
		shapes[k.Topic].starts[k.Partition] = start
	}
	return shapes, nil
}
