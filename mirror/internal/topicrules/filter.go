package topicrules

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// TopicFilter selects topics by RE2 expressions that match a whole name;
// exclude wins (KIP-1279: topics.include, topics.exclude).
type TopicFilter struct {
	include, exclude []*regexp.Regexp
	written          [2][]string            // the expressions of both, as they were given
	named            map[string]bool        // included by an expression that is one name
	hold             bool                   // see Holding
	allIDs           bool                   // see WithAllSourceIDs
	drills           func(name string) bool // see WithDrills
	within           func(name string) bool // see Within
}

// NewTopicFilter compiles the expressions.
func NewTopicFilter(include, exclude []string) (*TopicFilter, error) {
	f := &TopicFilter{named: map[string]bool{}, written: [2][]string{include, exclude}}
	var err error
	f.include, err = WholeNames("topic", include)
	if err != nil {
		return nil, err
	}
	f.exclude, err = WholeNames("topic", exclude)
	if err != nil {
		return nil, err
	}
	for _, x := range include {
		f.named[x] = true
		if lit, whole := regexp.MustCompile(x).LiteralPrefix(); whole { // dots escaped
			f.named[lit] = true
		}
	}
	return f, nil
}

// WholeNames compiles expressions that must match a whole name. A dot matches a line break too, which a group's name
// may hold.
func WholeNames(what string, list []string) ([]*regexp.Regexp, error) {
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

// Match reports whether a topic is mirrored, provided that it is not internal.
func (f *TopicFilter) Match(topic string) bool {
	if ledger.IsDrillTopic(topic) {
		return f.drills != nil && f.drills(topic)
	}
	selected := Matches(f.include, topic) && !Matches(f.exclude, topic)
	// Lockstep's own topics, such as the ledger, are never mirrored. If the mirror has waves, each takes only its own topics (see
	// [Within]), or several would copy the same one.
	return selected && !ledger.IsLockstepTopic(topic) && f.has(topic)
}

func (f *TopicFilter) has(topic string) bool { return f.within == nil || f.within(topic) }

// Expressions returns what the filter was made from. The caller must not change them.
func (f *TopicFilter) Expressions() (include, exclude []string) { return f.written[0], f.written[1] }

// Excluded reports whether an expression of topics.exclude matches.
func (f *TopicFilter) Excluded(topic string) bool {
	return !ledger.IsDrillTopic(topic) && Matches(f.exclude, topic)
}

// WithDrills returns a filter that selects the drill's names for which running reports true. The expressions never apply
// to such names, so no other mirror of the same source copies them.
func WithDrills(f *TopicFilter, running func(name string) bool) *TopicFilter {
	if f == nil {
		return nil
	}
	with := *f
	with.drills = running
	return &with
}

// Within returns the filter for one wave of a mirror, or for what the waves leave of it. has reports which topics belong to that part. The
// others don't count as excluded, because an excluded topic would be failed over.
func Within(f *TopicFilter, has func(name string) bool) *TopicFilter {
	part := *f
	part.within = has
	return &part
}

// Holding returns a filter under which a mirrored topic that becomes excluded
// stays read-only and is not stopped (topics.on_exclude: hold).
func (f *TopicFilter) Holding() *TopicFilter {
	held := *f
	held.hold = true
	return &held
}

// WithAllSourceIDs returns a filter under which clients see every mirrored topic
// under the source's topic id, not only new ones (topics.source_ids: all).
func (f *TopicFilter) WithAllSourceIDs() *TopicFilter {
	all := *f
	all.allIDs = true
	return &all
}

// AllSourceIDs reports whether the filter comes from [TopicFilter.WithAllSourceIDs].
func (f *TopicFilter) AllSourceIDs() bool { return f.allIDs }

// Stops reports whether the filter fails a mirrored topic over, which opens the
// topic for writes.
func (f *TopicFilter) Stops(topic string) bool { return !f.hold && f.Excluded(topic) }

// Select reports whether a source topic is mirrored. internal is the flag from the
// source's metadata. why explains a topic that is left out although topics.include
// matches it.
func (f *TopicFilter) Select(topic string, internal bool) (ok bool, why string) {
	if ledger.IsDrillTopic(topic) {
		return f.Match(topic), ""
	}
	if !Matches(f.include, topic) || !f.has(topic) {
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
