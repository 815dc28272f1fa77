package topicadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Configs returns the configs of topics. If a topic is missing, or the user may not describe it, the topic is omitted from the map and
// named in the error. The map is nil if the whole request failed.
func Configs(ctx context.Context, c *kadm.Client, topics ...string) (map[string]topicrules.Configs, error) {
	out := map[string]topicrules.Configs{}
	if len(topics) == 0 {
		return out, nil
	}
	rs, err := c.DescribeTopicConfigs(ctx, topics...)
	var auth *kadm.AuthError
	if errors.As(err, &auth) {
		// kadm fails the whole request if the user may not describe one of the topics. Halving the list isolates that topic, and still gets
		// the configs of the other topics.
		if len(topics) == 1 {
			return out, fmt.Errorf("describe configs of topic %s (needs DescribeConfigs on it): %w", topics[0], err)
		}
		half := len(topics) / 2
		var errs []error
		for _, part := range [][]string{topics[:half], topics[half:]} {
			cs, err := Configs(ctx, c, part...)
			if cs == nil {
				return nil, err
			}
			maps.Copy(out, cs)
			errs = append(errs, err)
		}
		return out, errors.Join(errs...)
	}
	if err != nil {
		return nil, fmt.Errorf("describe topic configs: %w", err)
	}
	var errs []error
	for _, r := range rs {
		if r.Err != nil {
			errs = append(errs, fmt.Errorf("describe configs of topic %s: %w", r.Name, r.Err))
			continue
		}
		out[r.Name] = ConfigsOf(r.Configs)
	}
	return out, errors.Join(errs...)
}

// ConfigsOf indexes a topic's configs by key.
func ConfigsOf(list []kadm.Config) topicrules.Configs {
	tc := topicrules.Configs{}
	for _, e := range list {
		tc[e.Key] = topicrules.Entry{Value: e.MaybeValue(), Dynamic: e.Source == kmsg.ConfigSourceDynamicTopicConfig}
	}
	return tc
}
