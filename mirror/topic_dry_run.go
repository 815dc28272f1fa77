package mirror

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// The functions in this file have the destination validate what a mirror would ask of it. They change nothing, and take
// their configs from the rules that the mirror goes by.

// TryTopics returns, by topic, why the destination would refuse to create the copy of a source topic. rf is the
// mirror's replication factor, or 0 if it has none. The error says so if the mirror would do without the refused config.
func TryTopics(
	ctx context.Context,
	dst *kadm.Client,
	f ConfigFilter,
	minCompactionLag time.Duration,
	rf int16,
	sources kadm.ResourceConfigs,
) map[string]error {
	refused := map[string]error{}
	if len(sources) == 0 {
		return refused
	}
	defaults := topicadmin.Inherits(ctx, dst, sources[0].Name)
	tried := map[string]error{} // by configs, which most topics share
	try := func(topic string, p topicrules.Plan) error {
		key := fmt.Sprint(p.Alter)
		if _, ok := tried[key]; !ok {
			tried[key] = tryCreation(ctx, dst, topic, cmp.Or(rf, -1), p.Alter)
			if trial.Refused(tried[key]) {
				tried[key] = tryCreation(ctx, dst, topic, cmp.Or(rf, -1), p.Beyond(defaults).Alter)
			}
		}
		return tried[key]
	}
	for _, src := range sources {
		facts := topicrules.Facts{
			Source: topicadmin.ConfigsOf(src.Configs),
			Rules:  topicrules.Rules{Filter: f.rules(), MinLag: minCompactionLag},
		}
		facts.Defaults = defaults
		plan := facts.Plan()
		if err := try(src.Name, plan.Without(facts.Implied()...)); trial.Refused(err) {
			refused[src.Name] = cmp.Or(try(src.Name, plan.Without(facts.Optional()...)), fmt.Errorf("%w: %w", trial.ErrDispensable, err))
		}
	}
	return refused
}

// TrySpool returns why the destination would refuse to create a spool, or nil.
func TrySpool(ctx context.Context, dst *kadm.Client) error {
	least := map[string]string{}
	for _, c := range spoolConfigs(1) {
		if c.Needed {
			least[c.Key] = c.Values[len(c.Values)-1]
		}
	}
	return tryCreation(ctx, dst, pipeline.SpoolTopic("check"), -1, least)
}

func tryCreation(ctx context.Context, dst *kadm.Client, topic string, rf int16, configs map[string]string) error {
	values := map[string]*string{}
	for k, v := range configs {
		values[k] = &v
	}
	answers, err := dst.ValidateCreateTopics(ctx, 1, rf, values, topic)
	return cmp.Or(err, trial.Explained(answers[topic].Err, answers[topic].ErrMessage))
}

// TryHold returns why the destination would refuse every way to keep its cleaner off an existing topic, or nil.
func TryHold(ctx context.Context, dst *kadm.Client, topic string) (refusal error) {
	for _, hold := range topicrules.Holds() {
		var changes []kadm.AlterConfig
		for k, v := range hold {
			changes = append(changes, kadm.AlterConfig{Name: k, Value: &v})
		}
		answers, err := dst.ValidateAlterTopicConfigs(ctx, changes, topic)
		for _, a := range answers {
			err = cmp.Or(err, trial.Explained(a.Err, a.ErrMessage))
		}
		if !trial.Refused(err) {
			return err
		}
		refusal = err
	}
	return refusal
}
