package check

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// checkBeginAt reports which records the setting topics.begin_at would exclude from the copy. For each partition, it returns the fraction
// of the offsets that would be skipped. It considers only topics that don't exist on the destination yet, because the setting has no effect
// on a copy that has begun.
func (k *checker) checkBeginAt(
	ctx context.Context,
	m *config.Mirror,
	src, dst *checkedCluster,
	selected kadm.TopicDetails,
) map[partkey.Key]float64 {
	const what = "topics.begin_at"
	filter, err := mirror.NewTopicFilter(m.Topics.BeginFor, nil)
	if err != nil || !m.Topics.BeginAt.SkipsRecords() || dst == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	names := slices.DeleteFunc(selected.Names(), func(name string) bool { return !filter.Match(name) })
	if len(names) == 0 {
		k.add(Warn, m.Name, what, "topics.begin_for matches none of the mirror's topics, so all are copied whole")
		return nil
	}
	configs, err := src.adm.DescribeTopicConfigs(ctx, names...)
	starts, ends, endsErr := ask.Bounds(ctx, src.cl, logread.Stable, names...)
	first := ends
	if at := m.Topics.BeginAt.Time(); !at.IsZero() && endsErr == nil {
		first, endsErr = ask.Offsets(ctx, src.cl, logread.After(at.UnixMilli()), names...)
	}
	dstTopics, dstErr := ask.Topics(ctx, dst.cl, names...)
	err = cmp.Or(err, endsErr, dstErr, dstTopics.TopicErr())
	if err != nil {
		k.add(Warn, m.Name, what, "what it leaves out is unknown: %v", err)
		return nil
	}
	var whole []string
	partialTopics := 0
	offsets := int64(0)
	shares := map[partkey.Key]float64{}
	for _, rc := range configs {
		switch {
		case slices.ContainsFunc(rc.Configs, func(c kadm.Config) bool {
			return c.Key == "cleanup.policy" && strings.Contains(c.MaybeValue(), "compact")
		}):
			whole = append(whole, rc.Name)
		case rc.Err == nil && ask.Absent(dstTopics.Topic(rc.Name).Err):
			partialTopics++
			for n := range selected[rc.Name].Partitions {
				start := starts.Of(rc.Name, n).Offset
				end := ends.Of(rc.Name, n).Offset
				if skipped := min(first.Of(rc.Name, n).Offset, end-1) - start; start >= 0 && skipped > 0 {
					offsets += skipped
					shares[partkey.Of(rc.Name, n)] = float64(skipped) / float64(end-start)
				}
			}
		}
	}
	if partialTopics > 0 {
		k.add(Warn, m.Name, what, "the copy of %s will lack about %s that the source has",
			plural.Of(partialTopics, "new topic"), plural.Of(offsets, "record"))
	}
	slices.Sort(whole)
	if len(whole) > 0 {
		k.add(OK, m.Name, what, "it does not apply to %s, such as %s, which would lack keys",
			plural.Of(len(whole), "compacted topic"), whole[0])
	}
	return shares
}
