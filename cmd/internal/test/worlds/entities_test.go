package worlds

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// configured are two sites whose groups and users have one config each: a timeout and a quota of the same number.
type configured struct {
	*twoSites
	brokers map[string]*kgo.Client
}

const timeoutKey, quotaKey = "consumer.session.timeout.ms", "producer_byte_rate"

func configure(s *twoSites, names ...string) configured {
	c := configured{s, map[string]*kgo.Client{}}
	for site, cluster := range s.clusters {
		c.brokers[site] = s.Client(s.Net.Host(site, "administrator"), cluster.Addr(0))
	}
	c.set(c.brokers[primary], 50000, names...)
	return c
}

const copyQuotas = ", copy_quotas: always"

func runConfigured(t *testing.T, names []string, f func(configured)) {
	runTwoSites(t, func(s *twoSites) {
		c := configure(s, names...)
		s.mirrorKeys = ", acls: {enabled: true, writes_at_once: true}"
		s.start(primary)
		s.start(standby)
		c.awaitValue(20*time.Second, standby, names[0], 50000)
		s.awaitCheck(primary, standby)
		f(c)
	})
}

// set removes both values if n is 0.
func (c configured) set(cl *kgo.Client, n int, names ...string) {
	for _, name := range names {
		change := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: timeoutKey, Value: new(strconv.Itoa(n))}
		if n == 0 {
			change.Op, change.Value = kmsg.IncrementalAlterConfigOpDelete, nil
		}
		_, err := (&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig,
			ResourceName: name,
			Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{change},
		}}}).RequestWith(c.Context(), cl)
		require.NoError(c, err)
		_, err = kadm.NewClient(cl).AlterClientQuotas(c.Context(), []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "user", Name: &name}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: quotaKey, Value: float64(n), Remove: n == 0}},
		}})
		require.NoError(c, err)
	}
}

func (c configured) has(site, name string, want int) error {
	resp, err := (&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: name, ConfigNames: []string{timeoutKey},
	}}}).RequestWith(c.Context(), c.brokers[site])
	require.NoError(c, err)
	quotas, err := kadm.NewClient(c.brokers[site]).DescribeClientQuotas(c.Context(),
		true, []kadm.DescribeClientQuotaComponent{{Type: "user", MatchName: &name}})
	require.NoError(c, err)
	var timeout, quota int
	if v := resp.Resources[0].Configs[0].Value; v != nil {
		timeout, _ = strconv.Atoi(*v)
	}
	for _, q := range quotas {
		quota = int(q.Values[0].Value)
	}
	if timeout != want || quota != want {
		return fmt.Errorf("%s has the timeout %d and the quota %d at %s, not %d", name, timeout, quota, site, want)
	}
	return nil
}

func (c configured) awaitValue(limit time.Duration, site, name string, want int) {
	c.Helper()
	c.await(limit, func() error { return c.has(site, name, want) })
}

func TestGroupConfigsAndQuotasFollowThereAndBack(t *testing.T) {
	runConfigured(t, []string{"changed", "removed", "lasting"}, func(c configured) {
		front := c.client(primary)
		c.set(front, 51000, "changed")
		c.switchTo(primary, standby)
		require.NoError(c, c.has(standby, "changed", 51000), "the switch takes the last change along")

		c.set(front, 52000, "changed", "new")
		c.set(front, 0, "removed")
		time.Sleep(150 * time.Second)
		for _, site := range []string{primary, standby} {
			require.NoError(c, errors.Join(c.has(site, "changed", 52000), c.has(site, "new", 52000),
				c.has(site, "removed", 0), c.has(site, "lasting", 50000)))
		}

		c.set(front, 0, "new")
		c.switchTo(standby, primary)
		require.NoError(c, c.has(primary, "new", 0))
		c.set(front, 53000, "changed")
		c.awaitValue(2*time.Minute, standby, "changed", 53000)
		require.NoError(c, c.has(primary, "changed", 53000))
	})
}

func TestGroupConfigsAndQuotasFollowInTwoParts(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		c := configure(s, "changed", "removed")
		s.mirrorKeys = copyQuotas
		s.startPart(primary)
		s.startPart(standby)
		c.awaitValue(20*time.Second, standby, "changed", 50000)
		s.awaitCheck(standby, "destination --mirror dc1")
		s.run(standby, "switch --mirror dc1")
		s.awaitCheck(standby, "source --mirror dc1")
		c.set(c.client(standby), 51000, "changed")
		c.set(c.client(standby), 0, "removed")
		s.run(standby, "switch --mirror dc1 --back")
		require.NoError(c, errors.Join(c.has(primary, "changed", 51000), c.has(primary, "removed", 0)))
	})
}

func TestGroupConfigsAndQuotasEndWithAFailover(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		c := configure(s, "a")
		s.mirrorKeys = copyQuotas
		s.startAs(world.Alone, standby, func(f *world.File) { f.Fronts = nil })
		c.awaitValue(20*time.Second, standby, "a", 50000)
		time.Sleep(2 * time.Second) // for the partition to begin
		c.set(c.brokers[primary], 51000, "a")
		s.run(standby, "failover --all --mirror dc1")
		require.NoError(c, c.has(standby, "a", 51000))
		c.set(c.brokers[primary], 52000, "a")
		time.Sleep(70 * time.Second)
		require.NoError(c, c.has(standby, "a", 51000))
	})
}

func TestGroupConfigsAndQuotasOutliveTheirSourcesLoss(t *testing.T) {
	names := []string{"a", "b", "c"}
	runConfigured(t, names, func(c configured) {
		c.set(c.brokers[primary], 0, names...)
		time.Sleep(150 * time.Second)
		require.NoError(c, c.has(standby, "a", 50000))
		said, _ := c.try(standby, "status --wide")
		require.Contains(c, said, "3 group configs lost at once")
		require.Contains(c, said, "3 quotas lost at once")

		c.try(standby, "recover --mirror dc1 --all --discard-local")
		c.awaitValue(2*time.Minute, standby, "a", 0)
		c.awaitCheck(primary, standby)
	})
}

func TestASwitchGoesOnWithoutTheRightToSetQuotas(t *testing.T) {
	runConfigured(t, []string{"a"}, func(c configured) {
		fake := c.clusters[standby]
		fake.ControlKey(kmsg.AlterClientQuotas.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			fake.KeepControl()
			resp := q.ResponseKind().(*kmsg.AlterClientQuotasResponse)
			resp.Entries = []kmsg.AlterClientQuotasResponseEntry{{
				ErrorCode: kerr.ClusterAuthorizationFailed.Code,
				Entity:    []kmsg.AlterClientQuotasResponseEntryEntity{{Type: "user", Name: new("a")}},
			}}
			return resp, nil, true
		})
		c.set(c.brokers[primary], 51000, "a")
		require.Contains(c, c.run(primary, "switch --check --to standby"),
			"`kafka-acls.sh --bootstrap-server "+fake.Addr(0)+
				" --add --allow-principal User:ANONYMOUS --cluster --operation DescribeConfigs --operation AlterConfigs`")
		c.await(2*time.Minute, func() error {
			if said, _ := c.try(standby, "status --wide"); !strings.Contains(said, "may not change") {
				return errors.New(said)
			}
			return nil
		})
		c.switchTo(primary, standby)
	})
}

// The mirror towards the cluster with the clients must not give back what an administrator has revoked there.
func TestARevokedACLStaysRevoked(t *testing.T) {
	runConfigured(t, []string{"a"}, func(c configured) {
		rule := func(user string) *kadm.ACLBuilder {
			return kadm.NewACLs().Topics("t").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:" +
				user).AllowHosts("*").Operations(kadm.OpRead)
		}
		has := func(site, user string) bool {
			found, err := kadm.NewClient(c.brokers[site]).DescribeACLs(c.Context(), rule(user))
			require.NoError(c, err)
			return len(found[0].Described) > 0
		}
		for _, user := range []string{primary, standby} {
			_, err := kadm.NewClient(c.brokers[primary]).CreateACLs(c.Context(), rule(user))
			require.NoError(c, err)
		}
		time.Sleep(70 * time.Second)
		for _, site := range []string{primary, standby} {
			require.True(c, has(standby, site))
			if site == standby {
				c.switchTo(primary, standby)
			}
			_, err := kadm.NewClient(c.brokers[site]).DeleteACLs(c.Context(), rule(site))
			require.NoError(c, err)
			time.Sleep(130 * time.Second)
			require.False(c, has(site, site), site)
		}
		require.False(c, has(standby, primary))
	})
}

func TestTheClusterInUseTakesNoRuleOfItsStandby(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		c := configure(s)
		rule := func(user string) *kadm.ACLBuilder {
			return kadm.NewACLs().Topics("t").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:" +
				user).AllowHosts("*").Operations(kadm.OpRead)
		}
		for site, cl := range c.brokers {
			_, err := kadm.NewClient(cl).CreateACLs(c.Context(), rule(site))
			require.NoError(c, err)
		}
		s.mirrorKeys = ", acls: {enabled: true}"
		s.start(primary)
		s.start(standby)
		time.Sleep(130 * time.Second)
		for site, want := range map[string]int{primary: 1, standby: 2} {
			found, err := kadm.NewClient(c.brokers[site]).DescribeACLs(c.Context(), rule(primary).Allow("User:"+primary, "User:"+standby))
			require.NoError(c, err)
			require.Equal(c, want, len(found[0].Described)+len(found[1].Described), site)
		}
	})
}

func TestASwitchIsGivenUpIfTheLastQuotasAreUnknown(t *testing.T) {
	runConfigured(t, []string{"a"}, func(c configured) {
		fake := c.clusters[primary]
		fake.ControlKey(kmsg.DescribeClientQuotas.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			fake.KeepControl()
			resp := q.ResponseKind().(*kmsg.DescribeClientQuotasResponse)
			resp.ErrorCode = kerr.RequestTimedOut.Code
			return resp, nil, true
		})
		said, code := c.try(primary, "switch --to standby")
		require.NotZero(c, code, said)
		require.Contains(c, said, "may lack cluster primary's latest quotas")
	})
}
