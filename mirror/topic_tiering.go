package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// TryTiering checks whether the copies of topics with tiered storage can use tiered storage too. It returns, by topic, why a copy is not
// tiered and can't become tiered. It changes nothing. rf is the replication factor, as in CreateTopics.
func TryTiering(ctx context.Context, dst *kadm.Client, f ConfigFilter, rf int16, topics []string) (map[string]error, error) {
	const key = topicrules.RemoteStorage
	described, err := dst.DescribeTopicConfigs(ctx, topics...)
	if err != nil {
		return nil, fmt.Errorf("describe the destination's topics: %w", err)
	}
	refused := map[string]error{}
	unknownKey := errors.New("its brokers have no tiered storage")
	var absent, plain []string
	for _, d := range described {
		have := topicadmin.ConfigsOf(d.Configs)
		switch _, known := have[key]; {
		case d.Err != nil && !errors.Is(d.Err, kerr.UnknownTopicOrPartition):
			return nil, fmt.Errorf("describe topic %s on the destination: %w", d.Name, d.Err)
		case have.Tiered():
		case !f.rules().Selects(key):
			refused[d.Name] = errors.New("configs.include or configs.exclude leaves out " + key)
		case d.Err != nil:
			absent = append(absent, d.Name)
		case !known:
			refused[d.Name] = unknownKey
		default:
			plain = append(plain, d.Name)
		}
	}
	addResult := func(result error, topics ...string) {
		if !topicadmin.RefusedConfig(result) {
			err = cmp.Or(err, result)
			return
		}
		for _, topic := range topics {
			refused[topic] = fmt.Errorf("it refuses %s: %w", key, result)
		}
	}
	if len(absent) > 0 {
		// These topics don't exist on the destination yet. Validate the creation of the first one, and use the outcome for all of them.
		// Kafka 3.0 to 3.5 accept the key without listing it, and do nothing with it.
		inherits := topicadmin.InheritedConfigs(ctx, dst, absent[0])
		if _, known := inherits[key]; known || len(inherits) == 0 {
			addResult(tryCreation(ctx, dst, absent[0], rf, map[string]string{key: "true"}), absent...)
		} else {
			for _, topic := range absent {
				refused[topic] = unknownKey
			}
		}
	}
	if len(plain) > 0 {
		responses, failed := dst.ValidateAlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: key, Value: new("true")}}, plain...)
		addResult(failed, plain...)
		for _, a := range responses {
			addResult(brokerprobe.WithBrokerMessage(a.Err, a.ErrMessage), a.Name)
		}
	}
	return refused, err
}
