package topicadmin

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// ConfigChoice is a config key with its acceptable values, from best to worst. Lockstep uses it to create its own topics on clusters whose
// policy forbids some values.
type ConfigChoice struct {
	Key    string
	Values []string
	Needed bool // the topic is useless unless one of the values is set
}

// CreateWithBest creates a topic, and gives each config the best value that the cluster's policy allows. It first tries all the best values
// together, and sends further requests only if the cluster refuses them.
func CreateWithBest(ctx context.Context, adm *kadm.Client, topic string, partitions int32, rf int16, choices []ConfigChoice) error {
	create := func(configs map[string]*string) error {
		r, err := adm.CreateTopic(ctx, partitions, rf, configs, topic)
		if err != nil && r.ErrMessage != "" {
			return fmt.Errorf("%w (%s)", err, problem.Quoted(r.ErrMessage))
		}
		return err
	}
	best := map[string]*string{}
	accepted := map[string]*string{}
	for _, c := range choices {
		best[c.Key] = &c.Values[0]
		if c.Needed {
			accepted[c.Key] = &c.Values[len(c.Values)-1]
		}
	}
	if err := create(best); !RefusedConfig(err) {
		return err
	}
	for _, c := range choices {
		for _, v := range c.Values {
			try := maps.Clone(accepted)
			try[c.Key] = &v
			rs, err := adm.ValidateCreateTopics(ctx, partitions, rf, try, topic)
			err = cmp.Or(err, rs.Error())
			if err == nil {
				accepted = try
				break
			} else if !RefusedConfig(err) {
				return err
			}
		}
	}
	return create(accepted)
}
