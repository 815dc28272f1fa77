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

// deselected names each mirrored topic that this file no longer selects. It needs
// no source, because excluding a topic opens it while the source is down too.
func (k *checker) deselected(ctx context.Context, m *config.Mirror, filter *mirror.TopicFilter, dst *side) {
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	v, err := dst.ledger(ctx)
	if err != nil {
		k.add(Warn, m.Name, "selection", "it is unknown which topics this file would open for writes, because the ledger can't be read: %v",
			err)
	}
	if err != nil || v == nil {
		return
	}
	told := ""
	for _, p := range v.All() {
		switch r := p.Record; {
		case p.Topic == told:
			continue // One warning for each topic is enough.
		case r == nil || !m.HasName(r.Mirror):
			continue // Its state can't be read, or it belongs neither to this mirror nor to one of its waves.
		case r.State == epoch.StateStopped:
			continue // It has failed over, and so is open for writes already.
		case filter.Match(p.Topic):
			continue // The file still selects the topic.
		}
		told = p.Topic
		if filter.Excluded(p.Topic) && m.Topics.OnExclude != config.OnExcludeHold {
			k.add(Warn, m.Name, "selection",
				"topic %s would be failed over and opened for writes, because topics.exclude matches it: "+
					"set topics.on_exclude to hold to keep it read-only", p.Topic)
		} else {
			k.add(Warn, m.Name, "selection", "topic %s is no longer selected: it stands still and stays read-only", p.Topic)
		}
	}
}

var topicName = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

// hidden reports whether missing rights explain why an expression of
// topics.include matches nothing. A broker leaves the topics that a user may not
// describe out of its list. Asked for a name, it refuses whether or not the topic
// exists, so one name that the expression could match shows the missing right.
func (k *checker) hidden(
	ctx context.Context,
	m *config.Mirror,
	filter *mirror.TopicFilter,
	src *side,
	visible kadm.TopicDetails,
	selected int,
) (found bool) {
	names := slices.Collect(maps.Keys(visible))
	for _, x := range m.Topics.Include {
		one, err := mirror.NewTopicFilter([]string{x}, nil)
		if err != nil || slices.ContainsFunc(names, one.Match) {
			continue
		}
		name, literal := regexp.MustCompile(x).LiteralPrefix() // config has compiled it before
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
			if selected > 0 { // otherwise the caller says that nothing is selected
				k.add(Warn, m.Name, "topics",
					"%q of topics.include matches no topic of the source: correct it, unless its topics are yet to come", x)
			}
			continue
		}
		level := Warn
		if literal || selected == 0 {
			level = Fail
		}
		found = true
		k.add(level, m.Name, "rights",
			"the source shows this user no topic for %q of topics.include, and hides topics that the user may not describe: "+
				"grant Describe, Read and DescribeConfigs on them", x)
	}
	return found
}
