package ask

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// Configs holds the DescribeConfigs result for one topic, broker or group. The maps are empty if the brokers responded with an error.
type Configs struct {
	Values map[string]string
	Own    map[string]bool // the keys that are set on the topic or the group itself
	Err    error
}

// Int returns a config's value as a number, or -1 if the config is missing or is not a number.
func (c Configs) Int(key string) int64 {
	n, err := strconv.ParseInt(c.Values[key], 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// Compacts reports whether a topic's cleanup.policy includes "compact".
func (c Configs) Compacts() bool { return strings.Contains(c.Values["cleanup.policy"], "compact") }

// Deletes reports whether a topic's cleanup.policy includes "delete".
func (c Configs) Deletes() bool { return strings.Contains(c.Values["cleanup.policy"], "delete") }

// Describe returns the configs of the named resources, each with its own error. Unlike with kadm, a missing right on one resource doesn't
// make the other resources fail. If the whole request fails, every resource gets the request's error. err is the first of the resources'
// errors.
func Describe(ctx context.Context, from kmsg.Requestor, kind kmsg.ConfigResourceType, names ...string) (all map[string]Configs, err error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	resp := kmsg.NewPtrDescribeConfigsResponse()
	for _, name := range names {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: kind, ResourceName: name})
	}
	if len(names) > 0 {
		resp, err = req.RequestWith(ctx, from)
	}
	all = map[string]Configs{}
	for _, name := range names {
		all[name] = Configs{Err: cmp.Or(err, kconn.ErrBadResponse)}
	}
	for i := 0; err == nil && i < len(resp.Resources); i++ {
		r := &resp.Resources[i]
		c := Configs{map[string]string{}, map[string]bool{}, kerr.ErrorForCode(r.ErrorCode)}
		for _, x := range r.Configs {
			if x.Value != nil {
				c.Values[x.Name] = *x.Value
				c.Own[x.Name] = x.Source == kmsg.ConfigSourceDynamicTopicConfig || x.Source == kmsg.ConfigSourceGroupConfig
			}
		}
		all[r.ResourceName] = c
	}
	for _, name := range names {
		err = cmp.Or(err, all[name].Err)
	}
	return all, err
}

// TopicConfigs is Describe for topics.
func TopicConfigs(ctx context.Context, from kmsg.Requestor, topics ...string) (map[string]Configs, error) {
	return Describe(ctx, from, kmsg.ConfigResourceTypeTopic, topics...)
}

// BrokerConfigs is Describe for brokers, whose names are their ids.
func BrokerConfigs(ctx context.Context, from kmsg.Requestor, ids ...int32) (map[string]Configs, error) {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = strconv.Itoa(int(id))
	}
	return Describe(ctx, from, kmsg.ConfigResourceTypeBroker, names...)
}

// BrokerSetting returns a config's value at one of the cluster's brokers. It returns "" if that broker doesn't report the value.
func BrokerSetting(ctx context.Context, cl *kgo.Client, key string) string {
	p, err := Any(ctx, cl)
	if err != nil || len(p.Brokers) == 0 {
		return ""
	}
	id := p.Brokers[0].NodeID
	all, _ := BrokerConfigs(ctx, cl, id) // after an error, the broker's configs are empty
	return all[strconv.Itoa(int(id))].Values[key]
}

// Versions returns an ApiVersions request with the client's software name and version, both of which brokers require.
func Versions() *kmsg.ApiVersionsRequest {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "lockstep"
	req.ClientSoftwareVersion = "1"
	return req
}
