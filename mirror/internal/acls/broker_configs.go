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

// Brokers is what a cluster's configs add to its ACLs. The zero value is for a cluster that doesn't show them.
type Brokers struct {
	// Open says that everybody may use a resource without ACLs. Kafka hides that key's value, so it counts as true if it is set.
	Open   bool
	Naming principals.Naming
}

// ReadBrokers asks one broker, because a cluster whose brokers differ in these configs doesn't decide alike for itself either.
func ReadBrokers(ctx context.Context, cl *kgo.Client) (Brokers, error) {
	cluster, err := ask.Any(ctx, cl)
	if err != nil {
		return Brokers{}, err
	}
	if len(cluster.Brokers) == 0 {
		return Brokers{}, errors.New("the cluster lists no brokers")
	}
	// It asks for all keys, because each listener may have its own rules, under a key with the listener's name.
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker,
		ResourceName: strconv.Itoa(int(cluster.Brokers[0].NodeID)),
	}}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return Brokers{}, err
	}
	var b Brokers
	for _, resource := range resp.Resources {
		if resource.ErrorCode != 0 {
			return Brokers{}, kerr.ErrorForCode(resource.ErrorCode)
		}
		for _, c := range resource.Configs {
			b.take(c)
		}
	}
	return b, nil
}

func (b *Brokers) take(c kmsg.DescribeConfigsResponseResourceConfig) {
	var value string
	switch {
	case c.Value != nil:
		value = *c.Value
	case c.IsSensitive:
		value = "hidden"
	}
	if c.Name == needs.AllowEveryone {
		b.Open = !strings.EqualFold(value, "false")
	}
	b.Naming.Take(c.Name, value)
}
