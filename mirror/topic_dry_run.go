package mirror

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// The functions in this file send the requests that a mirror would send to the destination, but only for validation. They change nothing,
// and derive the configs by the same rules as the mirror.

// TryTopics returns, by topic, why the destination would refuse to create the copy of a source topic. rf is the mirror's replication
// factor, or 0 if none is configured. If the mirror could do without the refused config, the error wraps brokerprobe.ErrDispensable.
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
	defaults := topicadmin.InheritedConfigs(ctx, dst, sources[0].Name)
	tried := map[string]error{} // The results are cached by configs, because most topics have the same configs.
	try := func(topic string, p topicrules.Plan) error {
		key := fmt.Sprint(p.Alter)
		if _, ok := tried[key]; !ok {
			tried[key] = tryCreation(ctx, dst, topic, cmp.Or(rf, -1), p.Alter)
			if brokerprobe.Refused(tried[key]) {
				tried[key] = tryCreation(ctx, dst, topic, cmp.Or(rf, -1), p.WithoutInherited(defaults).Alter)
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
		if err := try(src.Name, plan.Without(facts.Implied()...)); brokerprobe.Refused(err) {
			refused[src.Name] = cmp.Or(try(src.Name, plan.Without(facts.Optional()...)),
				fmt.Errorf("%w: %w", brokerprobe.ErrDispensable, err))
		}
	}
	return refused
}

// TrySpool returns why the destination would refuse to create a spool, or nil.
func TrySpool(ctx context.Context, dst *kadm.Client) error {
	least := map[string]string{}
	for _, c := range topicadmin.SpoolConfigs(1, spoolRetention) {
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
	responses, err := dst.ValidateCreateTopics(ctx, 1, rf, values, topic)
	return cmp.Or(err, brokerprobe.WithBrokerMessage(responses[topic].Err, responses[topic].ErrMessage))
}

// TryHold checks whether Lockstep could suspend the compaction of an existing topic on the destination. Several combinations of topic
// configs can do that, and TryHold validates them in turn. It returns nil if the destination accepts one, and otherwise the last refusal.
func TryHold(ctx context.Context, dst *kadm.Client, topic string) (refusal error) {
	for _, configs := range topicrules.CleanerPauseConfigs() {
		var changes []kadm.AlterConfig
		for k, v := range configs {
			changes = append(changes, kadm.AlterConfig{Name: k, Value: &v})
		}
		responses, err := dst.ValidateAlterTopicConfigs(ctx, changes, topic)
		for _, a := range responses {
			err = cmp.Or(err, brokerprobe.WithBrokerMessage(a.Err, a.ErrMessage))
		}
		if !brokerprobe.Refused(err) {
			return err
		}
		refusal = err
	}
	return refusal
}
