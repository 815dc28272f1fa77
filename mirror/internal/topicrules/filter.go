package topicrules

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// TopicFilter selects the topics that a mirror copies, according to topics.include and topics.exclude (KIP-1279). Each expression is RE2
// and must match a whole name. Exclude wins over include.
type TopicFilter struct {
	include, exclude  []*regexp.Regexp
	expressions       [2][]string            // the include and the exclude expressions, as they were given
	named             map[string]bool        // topics that an include expression names literally
	readOnlyOnExclude bool                   // set by WithReadOnlyOnExclude
	allIDs            bool                   // set by WithAllSourceIDs
	drills            func(name string) bool // set by WithDrills
	within            func(name string) bool // set by Within
}

// NewTopicFilter compiles the expressions.
func NewTopicFilter(include, exclude []string) (*TopicFilter, error) {
	f := &TopicFilter{named: map[string]bool{}, expressions: [2][]string{include, exclude}}
	var err error
	f.include, err = CompileAnchored("topic", include)
	if err != nil {
		return nil, err
	}
	f.exclude, err = CompileAnchored("topic", exclude)
	if err != nil {
		return nil, err
	}
	for _, x := range include {
		f.named[x] = true
		if lit, whole := regexp.MustCompile(x).LiteralPrefix(); whole { // a literal name with escapes, such as escaped dots
			f.named[lit] = true
		}
	}
	return f, nil
}

// CompileAnchored compiles expressions so that each must match a whole name. A dot also matches a line break, because a group's name may
// contain one.
func CompileAnchored(what string, list []string) ([]*regexp.Regexp, error) {
	out := make([]*regexp.Regexp, 0, len(list))
	for _, x := range list {
		re, err := regexp.Compile(`\A(?s:` + x + `)\z`)
		if err != nil {
			return nil, fmt.Errorf("%s expression %q: %w", what, x, err)
		}
		out = append(out, re)
	}
	return out, nil
}

// Match reports whether the filter selects a topic, assuming that the topic is not internal.
func (f *TopicFilter) Match(topic string) bool {
	if ledger.IsDrillTopic(topic) {
		return f.drills != nil && f.drills(topic)
	}
	selected := Matches(f.include, topic) && !Matches(f.exclude, topic)
	// Lockstep's own topics, such as the ledger, are never mirrored. If the mirror has waves, each wave selects only its own topics (see
	// [Within]), so that no two waves copy the same topic.
	return selected && !ledger.IsLockstepTopic(topic) && f.inScope(topic)
}

func (f *TopicFilter) inScope(topic string) bool { return f.within == nil || f.within(topic) }

// Expressions returns the expressions from which the filter was made. The caller must not modify the slices.
func (f *TopicFilter) Expressions() (include, exclude []string) {
	return f.expressions[0], f.expressions[1]
}

// Excluded reports whether an expression of topics.exclude matches.
func (f *TopicFilter) Excluded(topic string) bool {
	return !ledger.IsDrillTopic(topic) && Matches(f.exclude, topic)
}

// WithDrills returns a filter that also selects a drill's stand-in topic if running(topic) is true. Only the mirror that runs the drill
// should copy that topic. So topics.include and topics.exclude never apply to drill topics, in this or any other mirror's filter.
func WithDrills(f *TopicFilter, running func(name string) bool) *TopicFilter {
	if f == nil {
		return nil
	}
	with := *f
	with.drills = running
	return &with
}

// Within returns a filter that is limited to one part of a mirror: one wave, or the topics that are in no wave. A topic belongs to that
// part if has(topic) is true.
//
// Topics outside the part are not selected, but they don't count as [TopicFilter.Excluded]. That matters because, by default, Lockstep
// fails a mirrored topic over as soon as it is excluded.
func Within(f *TopicFilter, has func(name string) bool) *TopicFilter {
	part := *f
	part.within = has
	return &part
}

// WithReadOnlyOnExclude returns a filter under which a mirrored topic stays read-only when topics.exclude begins to match it. By default,
// such a topic is failed over. The setting `topics.on_exclude: hold` selects this filter.
func (f *TopicFilter) WithReadOnlyOnExclude() *TopicFilter {
	with := *f
	with.readOnlyOnExclude = true
	return &with
}

// WithAllSourceIDs returns a filter for the setting `topics.source_ids: all`. With this setting, clients see the source's topic id for
// every mirrored topic. By default, a topic keeps its own id if it existed on the destination before mirroring began.
func (f *TopicFilter) WithAllSourceIDs() *TopicFilter {
	all := *f
	all.allIDs = true
	return &all
}

// AllSourceIDs reports whether the filter comes from [TopicFilter.WithAllSourceIDs].
func (f *TopicFilter) AllSourceIDs() bool { return f.allIDs }

// FailsOver reports whether a mirrored topic must be failed over because topics.exclude matches it. The failover makes the topic writable.
func (f *TopicFilter) FailsOver(topic string) bool { return !f.readOnlyOnExclude && f.Excluded(topic) }

// Select reports whether a source topic is to be mirrored. internal is the flag from the source's metadata. If topics.include matches the
// topic but the topic is not selected, why gives the reason.
func (f *TopicFilter) Select(topic string, internal bool) (ok bool, why string) {
	if ledger.IsDrillTopic(topic) {
		return f.Match(topic), ""
	}
	if !Matches(f.include, topic) || !f.inScope(topic) {
		return false, ""
	}
	if i := slices.IndexFunc(f.exclude, func(re *regexp.Regexp) bool { return re.MatchString(topic) }); i >= 0 {
		x := f.exclude[i].String()
		return false, fmt.Sprintf("excluded: it matches %q of topics.exclude", x[len(`\A(?s:`):len(x)-len(`)\z`)])
	}
	switch {
	case ledger.IsLockstepTopic(topic):
		return false, "a topic of Lockstep itself: it is never mirrored"
	case internal && !f.named[topic]:
		return false, "internal: the source's brokers keep their own data in it; to mirror it all the same, name it exactly in topics.include"
	}
	return true, ""
}

// Matches reports whether any of the expressions matches s.
func Matches(res []*regexp.Regexp, s string) bool {
	return slices.ContainsFunc(res, func(re *regexp.Regexp) bool { return re.MatchString(s) })
}
