package acls

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// BrokerConfigs holds the broker configs that affect authorisation in addition to the ACLs: the default for resources without ACLs, and the
// rules that map logins to principals. The zero value is used for a cluster that doesn't return its configs.
type BrokerConfigs struct {
	// AllowIfNoACL is true if everybody may use a resource that has no ACL. Kafka hides the value of allow.everyone.if.no.acl.found, so the
	// config is assumed to be true whenever it is set.
	AllowIfNoACL bool
	Naming       principals.MappingRules
}

// ReadBrokerConfigs reads the configs from a single broker. One broker is enough, because a cluster whose brokers differ in these configs
// already authorises requests inconsistently.
func ReadBrokerConfigs(ctx context.Context, cl *kgo.Client) (BrokerConfigs, error) {
	cluster, err := ask.Any(ctx, cl)
	if err != nil {
		return BrokerConfigs{}, err
	}
	if len(cluster.Brokers) == 0 {
		return BrokerConfigs{}, errors.New("the cluster lists no brokers")
	}
	// The request is for all keys, because each listener may have its own principal mapping rules, under a key that contains the listener's
	// name.
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker,
		ResourceName: strconv.Itoa(int(cluster.Brokers[0].NodeID)),
	}}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return BrokerConfigs{}, err
	}
	var b BrokerConfigs
	for _, resource := range resp.Resources {
		if resource.ErrorCode != 0 {
			return BrokerConfigs{}, kerr.ErrorForCode(resource.ErrorCode)
		}
		for _, c := range resource.Configs {
			b.addConfig(c)
		}
	}
	return b, nil
}

func (b *BrokerConfigs) addConfig(c kmsg.DescribeConfigsResponseResourceConfig) {
	var value string
	switch {
	case c.Value != nil:
		value = *c.Value
	case c.IsSensitive:
		value = "hidden"
	}
	if c.Name == needs.AllowEveryone {
		b.AllowIfNoACL = !strings.EqualFold(value, "false")
	}
	b.Naming.AddConfig(c.Name, value)
}
