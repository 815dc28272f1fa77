package mirror

import (
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// TopicFilter selects the topics that a mirror copies, by RE2 expressions that match a whole name. Exclude wins over include, as in
// KIP-1279.
type TopicFilter topicrules.TopicFilter

// NewTopicFilter compiles the expressions.
func NewTopicFilter(include, exclude []string) (*TopicFilter, error) {
	f, err := topicrules.NewTopicFilter(include, exclude)
	return (*TopicFilter)(f), err
}

func (f *TopicFilter) rules() *topicrules.TopicFilter { return (*topicrules.TopicFilter)(f) }

// Match reports whether the filter selects a topic's name. It doesn't check whether the topic is internal, which [TopicFilter.Select] does.
func (f *TopicFilter) Match(topic string) bool { return f.rules().Match(topic) }

// Excluded reports whether an expression of topics.exclude matches.
func (f *TopicFilter) Excluded(topic string) bool { return f.rules().Excluded(topic) }

// Holding returns a filter under which a mirrored topic that becomes excluded stays read-only and doesn't fail over (topics.on_exclude:
// hold).
func (f *TopicFilter) Holding() *TopicFilter {
	return (*TopicFilter)(f.rules().WithReadOnlyOnExclude())
}

// WithAllSourceIDs returns a copy of the filter with the setting topics.source_ids: all. Clients then see the source's topic id for every
// mirrored topic. Without the setting, they see it only for new topics.
func (f *TopicFilter) WithAllSourceIDs() *TopicFilter {
	return (*TopicFilter)(f.rules().WithAllSourceIDs())
}

// AllSourceIDs reports whether the filter comes from [TopicFilter.WithAllSourceIDs].
func (f *TopicFilter) AllSourceIDs() bool { return f.rules().AllSourceIDs() }

// Stops reports whether a mirrored topic must be failed over because topics.exclude now matches it. The failover makes the topic writable.
func (f *TopicFilter) Stops(topic string) bool { return f.rules().FailsOver(topic) }

// Select reports whether a source topic is mirrored. internal is the flag from the source's metadata. If topics.include matches the topic
// but the topic is left out, the second result gives the reason.
func (f *TopicFilter) Select(topic string, internal bool) (ok bool, why string) {
	return f.rules().Select(topic, internal)
}

// ConfigFilter selects the topic configs that a mirror copies from the source, by RE2 expressions that match a whole key. It has no effect
// on the configs that a mirror needs in order to work. The zero value selects all configs.
type ConfigFilter topicrules.ConfigFilter

// NewConfigFilter compiles the expressions.
func NewConfigFilter(include, exclude []string) (f ConfigFilter, err error) {
	rules, err := topicrules.NewConfigFilter(include, exclude)
	return ConfigFilter(rules), err
}

func (f ConfigFilter) rules() topicrules.ConfigFilter { return topicrules.ConfigFilter(f) }

// topicConfigs holds the configs of one Kafka topic by key, as DescribeConfigs reports them.
type topicConfigs = topicrules.Configs

// ReviewConfigs returns warnings about topic configs that would differ between a source topic and its copy. It covers the configs that
// affect which records a topic keeps or accepts. destination holds the configs that the copy has or would inherit, and is nil if they are
// unknown.
func ReviewConfigs(f ConfigFilter, source, destination []kadm.Config) []string {
	src := topicadmin.ConfigsOf(source)
	var dst topicConfigs
	if len(destination) > 0 {
		dst = topicadmin.ConfigsOf(destination)
	}
	texts := topicrules.ExclusionWarnings(src, dst, f.rules())
	if text := topicrules.RaisedSegmentNotice(src, f.rules()); text != "" {
		texts = append(texts, text)
	}
	return texts
}
