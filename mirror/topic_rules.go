package mirror

import (
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// TopicFilter selects topics by RE2 expressions that match a whole name.
// Exclude wins over include, as in KIP-1279.
type TopicFilter = topicrules.TopicFilter

// NewTopicFilter compiles the expressions.
func NewTopicFilter(include, exclude []string) (*TopicFilter, error) {
	return topicrules.NewTopicFilter(include, exclude)
}

// ConfigFilter selects the topic configs that follow the source, by RE2
// expressions that match a whole key. It has no effect on the configs that a
// mirror needs in order to work. The zero value selects all.
type ConfigFilter = topicrules.ConfigFilter

// NewConfigFilter compiles the expressions.
func NewConfigFilter(include, exclude []string) (f ConfigFilter, err error) {
	return topicrules.NewConfigFilter(include, exclude)
}

type topicConfigs = topicrules.Configs

// configRules are a mirror's settings for the configs of its topics.
type configRules struct {
	filter ConfigFilter
	minLag time.Duration
}

func compacted(c topicConfigs) bool { return c.Compacted() }
