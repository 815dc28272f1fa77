package check

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// answer makes a cluster respond to the requests of one type for which fill returns true.
func answer[Q kmsg.Request, A kmsg.Response](c *kfake.Cluster, key kmsg.Key, fill func(Q, A) bool) {
	c.ControlKey(key.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		resp := q.ResponseKind()
		return resp, nil, fill(q.(Q), resp.(A))
	})
}

func TestUsersAndQuotasThatStayBehind(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S", kfake.SeedTopics(1, "orders")), cluster(t, "D")
		adm := kadm.NewClient(fakekafka.Client(t, src))
		for n := range 8 {
			_, err := adm.AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{
				{User: fmt.Sprint("u", n), Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "p"},
			})
			require.NoError(t, err)
		}
		_, err := adm.AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("u0")}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 1e6}},
		}})
		require.NoError(t, err)
		c := parse(t, src, dst, "19100-19149")
		fs := Run(t.Context(), c)
		require.False(t, Failed(fs), "%v", fs)
		for n := range 8 {
			find(t, fs, Warn, "dc1", "users", fmt.Sprintf(`"u%d" with SCRAM-SHA-256`, n))
		}
		find(t, fs, Warn, "dc1", "quotas", `lacks "producer_byte_rate=1000000" of user "u0": set copy_quotas to always`)
		c.Mirrors[0].CopyQuotas = config.CopyQuotasAlways
		find(t, Run(t.Context(), c), OK, "dc1", "quotas", "takes the 1 change")
	})
}

func TestAMissingRightIsAWarningWithItsCommand(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src := cluster(t, "S", kfake.SeedTopics(1, "orders"))
		dst := cluster(t, "D")
		denied := kerr.ClusterAuthorizationFailed.Code
		answer(src, kmsg.ListConfigResources, func(_ kmsg.Request, a *kmsg.ListConfigResourcesResponse) bool {
			a.ErrorCode = denied
			return true
		})
		answer(src, kmsg.DescribeClientQuotas, func(_ kmsg.Request, a *kmsg.DescribeClientQuotasResponse) bool {
			a.ErrorCode = denied
			return true
		})
		answer(src, kmsg.DescribeUserSCRAMCredentials, func(_ kmsg.Request, a *kmsg.DescribeUserSCRAMCredentialsResponse) bool {
			a.ErrorCode = denied
			return true
		})
		fs := Run(t.Context(), parse(t, src, dst, "19100-19149"))
		require.False(t, Failed(fs), "%v", fs)
		head := "`kafka-acls.sh --bootstrap-server " + src.ListenAddrs()[0] + " --add --allow-principal User:ANONYMOUS "
		find(t, fs, Warn, "dc1", "group configs", head+"--group '*' --cluster --operation DescribeConfigs`")
		find(t, fs, Warn, "dc1", "quotas", head+"--cluster --operation DescribeConfigs`")
		find(t, fs, Warn, "dc1", "users", head+"--cluster --operation Describe`")
	})
}

func TestOtherDefaultsForGroups(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S", kfake.SeedTopics(1, "orders")), cluster(t, "D")
		for c, replicas := range map[*kfake.Cluster]string{src: "1", dst: "0"} {
			answer(c, kmsg.DescribeConfigs, func(q *kmsg.DescribeConfigsRequest, a *kmsg.DescribeConfigsResponse) bool {
				a.Resources = []kmsg.DescribeConfigsResponseResource{
					{
						ResourceName: q.Resources[0].ResourceName,
						Configs: []kmsg.DescribeConfigsResponseResourceConfig{
							{Name: "streams.num.standby.replicas", Value: &replicas},
						},
					},
				}
				return q.Resources[0].ResourceType == kmsg.ConfigResourceTypeGroupConfig
			})
		}
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Warn, "dc1",
			"group configs", `"streams.num.standby.replicas=0" in place of "1"`)
	})
}

func TestRemoteBytesAreCounted(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S", kfake.SeedTopics(1, "orders")), cluster(t, "D")
		cl := fakekafka.Client(t, src, kgo.ProducerBatchCompression(kgo.NoCompression()))
		tier := func(c *kfake.Cluster) {
			_, err := kadm.NewClient(fakekafka.Client(t, c)).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{
				{Name: "remote.storage.enable", Value: new("true")},
			}, "orders")
			require.NoError(t, err)
		}
		tier(src)
		for range 20 {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, 100_000)}).FirstErr())
		}
		// All records have left the disk.
		answer(src, kmsg.DescribeLogDirs, func(_ kmsg.Request, a *kmsg.DescribeLogDirsResponse) bool {
			a.Dirs = []kmsg.DescribeLogDirsResponseDir{
				{
					Topics: []kmsg.DescribeLogDirsResponseDirTopic{
						{Topic: "orders", Partitions: []kmsg.DescribeLogDirsResponseDirTopicPartition{{Size: 1000}}},
					},
				},
			}
			return true
		})
		var code int16
		answer(src, kmsg.ListOffsets, func(q *kmsg.ListOffsetsRequest, a *kmsg.ListOffsetsResponse) bool {
			a.Topics = []kmsg.ListOffsetsResponseTopic{
				{Topic: "orders", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: 20, ErrorCode: code}}},
			}
			return q.Topics[0].Partitions[0].Timestamp == -4
		})
		answer(dst, kmsg.CreateTopics, func(q *kmsg.CreateTopicsRequest, a *kmsg.CreateTopicsResponse) bool {
			a.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: "orders", ErrorCode: kerr.InvalidConfig.Code}}
			return slices.ContainsFunc(q.Topics[0].Configs, func(c kmsg.CreateTopicsRequestTopicConfig) bool {
				return c.Name == "remote.storage.enable"
			})
		})
		c := parse(t, src, dst, "19100-19149")
		fs := Run(t.Context(), c)
		require.False(t, Failed(fs), "%v", fs)
		find(t, fs, Warn, "dc1", "disk", "needs about 2 MB, of which the source keeps about 2 MB in remote storage")
		find(t, fs, Warn, "dc1", "tiered topics", "1 topic (orders), because it refuses remote.storage.enable")

		create(t, dst, "orders", 0)
		tier(dst)
		fs = Run(t.Context(), c)
		find(t, fs, OK, "dc1", "disk", "needs about 1 kB, as on the source; about 2 MB more go to its remote storage")
		find(t, fs, OK, "dc1", "tiered topics", "keeps 1 topic in tiered storage")

		code = kerr.UnknownServerError.Code
		find(t, Run(t.Context(), c), Warn, "dc1", "disk", "whose size is unknown")
	})
}
