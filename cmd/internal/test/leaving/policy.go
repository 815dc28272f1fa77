package leaving

import (
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// BothPolicies tests a detach on a destination with Confluent Cloud's rule: a topic's cleanup.policy can't change from "delete" straight to
// "compact,delete". For a while, one of the topics can't change from "delete" to any other policy. The test needs fake clusters.
func BothPolicies(t testing.TB, on Env) {
	const passing, stuck = "policy-passing", "policy-stuck"
	ctx, s, _ := newFilledMigration(t, on, "policy-.*", 1)
	for _, topic := range []string{passing, stuck} {
		require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, map[string]string{"cleanup.policy": "compact,delete"}))
		s.write(ctx, s.source, topic, 0, 10)
		require.NoError(t, content.DeleteRecords(ctx, s.source, topic, 0, 5))
	}
	s.l.Launch()
	for _, topic := range []string{passing, stuck} {
		s.l.WaitState(ctx, topic, 1, "MIRRORING")
		s.until(ctx, "the topic is mirrored", func() bool { return len(s.dump(ctx, s.proxy, topic)) == 5 })
		s.repeatLastBatch(ctx, topic)
	}
	s.l.Verb(ctx, nil, "stop", "--regex", "policy-.*")
	s.until(ctx, "the topics have their own retention", func() bool {
		return !strings.HasPrefix(s.configs(ctx, passing)["retention.ms"], "-1") && !strings.HasPrefix(s.configs(ctx, stuck)["retention.ms"], "-1")
	})

	var mu sync.Mutex
	policies, frozen := map[string]string{}, true
	forbidden := func(topic string, policy *string) bool {
		switch {
		case policies[topic] != "delete" || *policy == "delete":
			return false // The rule applies only when the policy changes from "delete" to something else.
		case *policy != "compact":
			return true // The topic would get both policies at once.
		}
		return topic == stuck && frozen // For a while, this topic may not even change to "compact".
	}
	on.fake.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(r kmsg.Request) (kmsg.Response, error, bool) {
		mu.Lock()
		defer mu.Unlock()
		req := r.(*kmsg.IncrementalAlterConfigsRequest)
		topic := req.Resources[0].ResourceName
		for _, c := range req.Resources[0].Configs {
			switch {
			case c.Name != "cleanup.policy":
			case forbidden(topic, c.Value):
				on.fake.KeepControl()
				resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
				resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
					{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ErrorCode: kerr.PolicyViolation.Code},
				}
				return resp, nil, true
			case !req.ValidateOnly:
				policies[topic] = *c.Value
			}
		}
		return nil, nil, false
	})
	freeze := func(on bool) { mu.Lock(); defer mu.Unlock(); frozen = on }

	before := s.configs(ctx, passing)
	require.NotEmpty(t, s.detach(ctx, 0, "--check", "--rewrite", "--topic", passing)[0].Differences)
	s.detach(ctx, 0, "--rewrite", "--topic", passing)
	require.Equal(t, before, s.configs(ctx, passing))
	require.Len(t, s.dump(ctx, s.broker, passing), 5)

	s.requireRefused(ctx, "producers wait until the topic has cleanup.policy=compact,delete", "--rewrite", "--topic", stuck)
	freeze(false)
	require.NoError(t, content.SetConfig(ctx, s.broker, stuck, "cleanup.policy", "compact"))
	freeze(true)
	require.Equal(t, detach.Attached, s.detach(ctx, 0, "--undo", "--topic", stuck)[0].State)
	require.Equal(t, before, s.configs(ctx, stuck))
	s.write(ctx, s.proxy, stuck, 10, 11)
}
