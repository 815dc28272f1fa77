// Package replication reads the settings that decide whether a cluster keeps the records that it has confirmed.
package replication

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

// These configs have the same names for topics and for brokers.
const (
	UncleanKey   = "unclean.leader.election.enable"
	MinInSyncKey = "min.insync.replicas"
)

// Settings are those in effect for a topic, whether they are its own or the brokers' defaults. An unknown number is 0.
type Settings struct {
	Replicas, MinInSync int
	OwnMinInSync        bool // the topic sets it
	Unclean             bool
}

// Truncates reports whether a replica that lacks confirmed records may become the leader.
func (s Settings) Truncates() bool { return s.Unclean && s.Replicas != 1 }

// OneSuffices reports whether the leader may confirm records alone, although there are other replicas.
func (s Settings) OneSuffices() bool { return s.MinInSync == 1 && s.Replicas > 1 }

// OfTopics leaves out the topics that are absent, or that can't be described now.
func OfTopics(ctx context.Context, cl *kgo.Client, topics []string) (map[string]Settings, error) {
	found := map[string]Settings{}
	if len(topics) == 0 {
		return found, nil
	}
	p, err := ask.Topics(ctx, cl, topics...)
	if err != nil {
		return found, err
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		if p.Topics[topic].Err == nil {
			req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: []string{UncleanKey, MinInSyncKey},
			})
		}
	}
	if len(req.Resources) == 0 {
		return found, nil
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return found, err
	}
	for _, r := range resp.Resources {
		if r.ErrorCode != 0 {
			continue
		}
		var s Settings
		for _, part := range p.Topics[r.ResourceName].Partitions {
			s.Replicas = max(s.Replicas, len(part.Replicas))
		}
		for _, c := range r.Configs {
			if c.Value != nil {
				s.take(c.Name, *c.Value)
			}
			setByTopic := c.Name == MinInSyncKey && c.Source == kmsg.ConfigSourceDynamicTopicConfig
			s.OwnMinInSync = s.OwnMinInSync || setByTopic
		}
		found[r.ResourceName] = s
	}
	return found, nil
}

// Defaults returns what a new topic gets. Where brokers differ, the less safe value counts.
func Defaults(ctx context.Context, cl *kgo.Client, brokers []int32) (s Settings, _ error) {
	described, err := ask.BrokerConfigs(ctx, cl, brokers...)
	for _, b := range described {
		for key, value := range b.Values {
			s.take(key, value)
		}
	}
	return s, err
}

func (s *Settings) take(key, value string) {
	n, _ := strconv.Atoi(value) // anything else is unknown
	switch key {
	case UncleanKey:
		s.Unclean = s.Unclean || strings.EqualFold(value, "true")
	case MinInSyncKey:
		s.MinInSync = min(cmp.Or(s.MinInSync, n), n)
	case "default.replication.factor":
		s.Replicas = max(s.Replicas, n)
	}
}
