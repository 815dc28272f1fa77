package topicadmin

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Brokers that forbid setting a key still get a topic that needs the value which it inherits, and no topic that needs
// another.
func TestAForbiddenKeyIsNeededOnlyIfItDiffers(t *testing.T) {
	const key = "compression.type"
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	c.ControlKey(int16(kmsg.CreateTopics), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		req := r.(*kmsg.CreateTopicsRequest)
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		answer := kmsg.CreateTopicsResponseTopic{Topic: req.Topics[0].Topic}
		answer.Configs = []kmsg.CreateTopicsResponseTopicConfig{
			{Name: key, Value: new("producer"), Source: int8(kmsg.ConfigSourceDefaultConfig)},
		}
		for _, set := range req.Topics[0].Configs {
			if set.Name == key {
				answer.ErrorCode, answer.Configs = kerr.PolicyViolation.Code, nil
			}
		}
		resp.Topics = append(resp.Topics, answer)
		return resp, nil, req.ValidateOnly || answer.ErrorCode != 0
	})
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...))
	require.NoError(t, err)
	defer cl.Close()
	ensure := func(value string) (*Topic, error) {
		want := map[string]string{key: value, "retention.ms": "5000"}
		return New(cl, 1).Ensure(t.Context(), Spec{
			Topic: value, Partitions: 1,
			Plan: func(have topicrules.Configs, _ int) (topicrules.Plan, error) {
				return topicrules.PlanChanges(have, want, nil), nil
			},
		}, nil)
	}

	made, err := ensure("producer")
	require.NoError(t, err)
	require.Equal(t, topicrules.Entry{Value: "producer"}, made.Configs[key])
	require.Equal(t, topicrules.Entry{Value: "5000", Dynamic: true}, made.Configs["retention.ms"])
	require.Empty(t, made.Refused)
	_, err = ensure("gzip")
	require.ErrorIs(t, err, kerr.PolicyViolation)
}
