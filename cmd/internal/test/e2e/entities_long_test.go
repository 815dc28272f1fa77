//go:build long

//test:part logins

package e2e_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

func setGroupConfigs(ctx context.Context, t *testing.T, cl *kgo.Client, group string, values map[string]string) {
	t.Helper()
	r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group}
	for k, v := range values {
		c := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: k, Value: &v}
		if v == "" {
			c.Op, c.Value = kmsg.IncrementalAlterConfigOpDelete, nil
		}
		r.Configs = append(r.Configs, c)
	}
	resp, err := (&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{r}}).RequestWith(ctx, cl)
	require.NoError(t, err)
	require.Zero(t, resp.Resources[0].ErrorCode)
}

func groupConfigsOf(ctx context.Context, t *testing.T, cl *kgo.Client, group string) map[string]string {
	t.Helper()
	resp, err := (&kmsg.DescribeConfigsRequest{
		Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group}},
	}).RequestWith(ctx, cl)
	require.NoError(t, err)
	own := map[string]string{}
	for _, c := range resp.Resources[0].Configs {
		if c.Source == kmsg.ConfigSourceGroupConfig {
			own[c.Name] = *c.Value
		}
	}
	return own
}

// Groups' configs and quotas follow, a default quota doesn't throttle the mirror, and the checks name what stays behind:
// a value that the destination's brokers refuse, a user, and a right.
func TestGroupConfigsAndQuotasOnRealBrokers(t *testing.T) {
	ctx := withTimeout(t, 2*time.Minute)
	strict := maps.Clone(guarded)
	strict["group.streams.max.standby.replicas"] = "1"
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: guarded})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Props: strict})
	from, to := aclClientOf(t, src), aclClientOf(t, dst)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), "t", 1, nil))
	for range 20 {
		appendBatch(ctx, t, src.Bootstrap(), "t", "k="+strings.Repeat("v", 500_000))
	}
	queue := map[string]string{"share.isolation.level": "read_committed", "share.auto.offset.reset": "by_duration:PT1H"}
	setGroupConfigs(ctx, t, from, "queue", queue)
	setGroupConfigs(ctx, t, from, "app", map[string]string{"streams.num.standby.replicas": "2", "streams.session.timeout.ms": "50000"})
	quota := func(cl *kgo.Client, user *string, rate float64) {
		altered, err := kadm.NewClient(cl).AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "user", Name: user}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: rate}},
		}})
		require.NoError(t, err)
		require.NoError(t, altered[0].Err)
	}
	rates := func() map[string]float64 {
		all, err := kadm.NewClient(to).DescribeClientQuotas(ctx, false, nil)
		require.NoError(t, err)
		out := map[string]float64{}
		for _, q := range all {
			if len(q.Entity) == 1 {
				out[q.Entity.String()] = q.Values[0].Value
			}
		}
		return out
	}
	quota(from, nil, 1000) // the topic would take hours
	quota(from, new("alice"), 2000)
	quota(from, new("bob"), 2000)
	quota(to, new("bob"), 9000)
	_, err := kadm.NewClient(from).AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{
		{User: "alice", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "p"},
	})
	require.NoError(t, err)
	denied := rule{kmsg.ACLResourceTypeGroup, "queue", kmsg.ACLOperationAlterConfigs, "ANONYMOUS", false}
	allowed := rule{kmsg.ACLResourceTypeGroup, "queue", kmsg.ACLOperationAll, "ANONYMOUS", true}
	addRules(ctx, t, dst, denied, allowed)

	l := e2e.Start(t, &binary, e2e.Setup{
		Source:      src,
		Destination: dst,
		Include:     []string{"t"},
		Mirror:      []string{"copy_quotas: always", "max_bytes_per_second: 2MiB"},
	})
	want := map[string]float64{"{user=<default>}": 1000, "{user=alice}": 2000, "{user=bob}": 9000}
	until(ctx, t, fmt.Sprint(want), func() bool { return maps.Equal(want, rates()) })
	l.WaitCaughtUp(ctx, "t", 1)
	until(ctx, t, "the value that the brokers take", func() bool {
		return maps.Equal(groupConfigsOf(ctx, t, to, "app"), map[string]string{"streams.session.timeout.ms": "50000"})
	})
	switching, code := l.TrySwitch(ctx, "--to", e2e.Standby, "--check")
	require.NotZero(t, code, switching)
	checked := checkFindings(ctx, t, l, 0)
	t.Log(switching)
	for _, said := range []string{switching, checked} {
		require.Contains(t, said, `lacks user "alice" with SCRAM-SHA-512`)
		require.Contains(t, said, `refuses "streams.num.standby.replicas=2" of group "app"`)
		require.Contains(t, said, `its own value in place of "producer_byte_rate=2000" of user "bob"`)
		require.Contains(t, said,
			"`kafka-acls.sh --bootstrap-server "+dst.Bootstrap()+
				" --add --allow-principal User:ANONYMOUS --group '*' --operation DescribeConfigs --operation AlterConfigs`")
	}

	removeRules(ctx, t, dst, denied)
	until(ctx, t, "the right is back", func() bool { return maps.Equal(groupConfigsOf(ctx, t, to, "queue"), queue) })
	_, err = kadm.NewClient(to).AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{
		{User: "alice", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "p"},
	})
	require.NoError(t, err)
	setGroupConfigs(ctx, t, from, "queue", map[string]string{"share.auto.offset.reset": ""})
	l.Switch(ctx, "--to", e2e.Standby)
	require.Equal(t, map[string]string{"share.isolation.level": "read_committed"}, groupConfigsOf(ctx, t, to, "queue"))
}
