package check

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// checkDeselected warns about each mirrored topic that the configuration no longer selects. If topics.exclude matches such a topic,
// Lockstep may fail the topic over. That happens even while the source is down, so this check must not depend on the source.
func (k *checker) checkDeselected(ctx context.Context, m *config.Mirror, filter *mirror.TopicFilter, dst *checkedCluster) {
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	v, err := dst.loadLedger(ctx)
	if err != nil {
		k.add(Warn, m.Name, "selection", "it is unknown which topics this file would open for writes, because the ledger can't be read: %v",
			err)
	}
	if err != nil || v == nil {
		return
	}
	lastWarned := ""
	for _, p := range v.All() {
		switch r := p.Record; {
		case p.Topic == lastWarned:
			continue // One warning for each topic is enough.
		case r == nil || !m.HasName(r.Mirror):
			continue // The partition's state can't be read, or the partition belongs neither to this mirror nor to one of its waves.
		case r.State == epoch.StateStopped:
			continue // The partition has failed over, so it is already open for writes.
		case filter.Match(p.Topic):
			continue // The configuration still selects the topic.
		}
		lastWarned = p.Topic
		if filter.Excluded(p.Topic) && m.Topics.OnExclude != config.OnExcludeHold {
			k.add(Warn, m.Name, "selection", "topic %s would be failed over and opened for writes, because topics.exclude matches it",
				p.Topic).
				advise("set topics.on_exclude to hold to keep it read-only")
		} else {
			k.add(Warn, m.Name, "selection", "topic %s is no longer selected: it stands still and stays read-only", p.Topic)
		}
	}
}

var topicName = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

// checkUnmatchedIncludes adds a finding for each expression in topics.include that matches no topic of the source. It returns true if
// missing rights explain at least one such expression.
//
// A broker's list of all topics omits the topics that the user may not describe. But if a request names such a topic, the broker responds
// with an authorisation error, whether or not the topic exists. So a request for one name that the expression could match reveals the
// missing right.
func (k *checker) checkUnmatchedIncludes(
	ctx context.Context,
	m *config.Mirror,
	filter *mirror.TopicFilter,
	src *checkedCluster,
	visible kadm.TopicDetails,
	selected int,
) (found bool) {
	names := slices.Collect(maps.Keys(visible))
	for _, x := range m.Topics.Include {
		one, err := mirror.NewTopicFilter([]string{x}, nil)
		if err != nil || slices.ContainsFunc(names, one.Match) {
			continue
		}
		name, literal := regexp.MustCompile(x).LiteralPrefix() // loading the configuration has shown that x compiles
		switch {
		case topicName.MatchString(x):
			name, literal = x, true
		case !literal:
			name += "lockstep-check"
		}
		if literal && filter.Excluded(name) {
			continue
		}
		if _, err := ask.Topic(ctx, src.cl, name); !errors.Is(err, kerr.TopicAuthorizationFailed) {
			if selected > 0 { // otherwise the caller reports that no topic is selected
				k.add(Warn, m.Name, "topics", "%q of topics.include matches no topic of the source", x).
					advise("correct it, unless its topics are yet to come")
			}
			continue
		}
		level := Warn
		if literal || selected == 0 {
			level = Fail
		}
		found = true
		k.add(level, m.Name, "rights",
			"the source shows this user no topic for %q of topics.include, and hides topics that the user may not describe", x).
			advise("grant Describe, Read and DescribeConfigs on them")
	}
	return found
}
