package topicadmin

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Choice is a config for a topic of Lockstep's own, with its values from the best to the worst.
type Choice struct {
	Key    string
	Values []string
	Needed bool // the topic is of no use without one of them
}

// CreateWithMost creates a topic with the best value of each config that the cluster's policy allows. Only a refusal
// of the best ones together costs further requests.
func CreateWithMost(ctx context.Context, adm *kadm.Client, topic string, partitions int32, rf int16, choices []Choice) error {
	create := func(configs map[string]*string) error {
		r, err := adm.CreateTopic(ctx, partitions, rf, configs, topic)
		if err != nil && r.ErrMessage != "" {
			return fmt.Errorf("%w (%s)", err, problem.Quoted(r.ErrMessage))
		}
		return err
	}
	best := map[string]*string{}
	taken := map[string]*string{}
	for _, c := range choices {
		best[c.Key] = &c.Values[0]
		if c.Needed {
			taken[c.Key] = &c.Values[len(c.Values)-1]
		}
	}
	if err := create(best); !RefusedConfig(err) {
		return err
	}
	for _, c := range choices {
		for _, v := range c.Values {
			try := maps.Clone(taken)
			try[c.Key] = &v
			rs, err := adm.ValidateCreateTopics(ctx, partitions, rf, try, topic)
			err = cmp.Or(err, rs.Error())
			if err == nil {
				taken = try
				break
			} else if !RefusedConfig(err) {
				return err
			}
		}
	}
	return create(taken)
}
