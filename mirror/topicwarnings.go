package mirror

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// ReviewConfigs describes how the copy of a topic would differ from the source
// in what it keeps or accepts. destination holds the configs that the copy has or
// would inherit, and is nil if they are unknown.
func ReviewConfigs(f ConfigFilter, source, destination []kadm.Config) []string {
	src := topicadmin.ConfigsOf(source)
	var dst topicConfigs
	if len(destination) > 0 {
		dst = topicadmin.ConfigsOf(destination)
	}
	texts := topicrules.Excluded(src, dst, f)
	if text := topicrules.Raised(src, f); text != "" {
		texts = append(texts, text)
	}
	return texts
}

// warnOfConfigs publishes a sync's warnings about configs, and logs the new ones.
func (s *source) warnOfConfigs(old, next map[string]*topicSync) {
	var all []Warning
	for name, t := range next {
		var before topicSync
		if old[name] != nil {
			before = *old[name]
		}
		if t.raised != "" && t.raised != before.raised {
			s.log.Info("a topic config is adjusted for the destination", "topic", name, "detail", t.raised)
		}
		for _, text := range t.warnings {
			all = append(all, Warning{Topic: name, Text: text})
			if !slices.Contains(before.warnings, text) {
				s.log.Warn("a topic config does not follow the source", "topic", name, "detail", text)
			}
		}
	}
	s.warn("configs", all...)
}
