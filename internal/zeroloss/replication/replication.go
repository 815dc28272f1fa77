// Package replication reads the configs that decide whether a cluster keeps the records that it has acknowledged.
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

// Settings contains a topic's replication factor, min.insync.replicas and unclean.leader.election.enable, whether they are set on the topic
// or are the brokers' defaults. They show whether the cluster could lose acknowledged records. A number that is unknown is 0.
type Settings struct {
	Replicas, MinInSync int
	OwnMinInSync        bool // min.insync.replicas is set on the topic itself
	Unclean             bool
}

// MayLoseRecords reports whether a replica that lacks acknowledged records may become the leader.
func (s Settings) MayLoseRecords() bool { return s.Unclean && s.Replicas != 1 }

// LeaderAcksAlone reports whether the leader may acknowledge records that no other replica has, although the topic has several replicas.
func (s Settings) LeaderAcksAlone() bool { return s.MinInSync == 1 && s.Replicas > 1 }

// OfTopics returns the settings of the given topics, by name. It leaves out the topics that don't exist or can't be described now.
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
				s.applyConfig(c.Name, *c.Value)
			}
			setByTopic := c.Name == MinInSyncKey && c.Source == kmsg.ConfigSourceDynamicTopicConfig
			s.OwnMinInSync = s.OwnMinInSync || setByTopic
		}
		found[r.ResourceName] = s
	}
	return found, nil
}

// Defaults returns the settings that a new topic would get. If the brokers' defaults differ, it returns the less safe value.
func Defaults(ctx context.Context, cl *kgo.Client, brokers []int32) (s Settings, _ error) {
	described, err := ask.BrokerConfigs(ctx, cl, brokers...)
	for _, b := range described {
		for key, value := range b.Values {
			s.applyConfig(key, value)
		}
	}
	return s, err
}

func (s *Settings) applyConfig(key, value string) {
	n, _ := strconv.Atoi(value) // A value that is not a number becomes 0, which means unknown.
	switch key {
	case UncleanKey:
		s.Unclean = s.Unclean || strings.EqualFold(value, "true")
	case MinInSyncKey:
		s.MinInSync = min(cmp.Or(s.MinInSync, n), n)
	case "default.replication.factor":
		s.Replicas = max(s.Replicas, n)
	}
}
