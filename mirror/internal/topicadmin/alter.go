package topicadmin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// ResourceType is the type of Kafka resource whose configs a request concerns: topics or groups. Its methods describe and alter the configs
// of resources of that type.
type ResourceType kmsg.ConfigResourceType

// These are the supported resource types.
const (
	Topics = ResourceType(kmsg.ConfigResourceTypeTopic)
	Groups = ResourceType(kmsg.ConfigResourceTypeGroupConfig)
)

func (rs ResourceType) String() string {
	if rs == Groups {
		return "group"
	}
	return "topic"
}

// Described is the result of DescribeConfigs for one topic or group: the configs in force, the values that the resource would inherit, or
// an error.
type Described struct {
	Configs topicrules.Configs
	// Inherits has the values that the resource would have without its own overrides, as far as the broker reports them.
	Inherits topicrules.Configs
	Err      error
}

// Describe fetches the configs of topics with one request. from is a client, or one of the client's brokers.
func Describe(ctx context.Context, from kmsg.Requestor, topics []string, keys ...string) (map[string]Described, error) {
	return Topics.Describe(ctx, from, topics, keys...)
}

// Describe fetches the configs of resources of type rs with one request. For a group, it returns only the values that are set on the group
// itself.
func (rs ResourceType) Describe(ctx context.Context, from kmsg.Requestor, names []string, keys ...string) (map[string]Described, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.IncludeSynonyms = len(keys) == 0 && rs == Topics
	for _, name := range names {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceType(rs),
			ResourceName: name,
			ConfigNames:  keys,
		})
	}
	resp, err := req.RequestWith(ctx, from)
	if err != nil {
		return nil, fmt.Errorf("describe %s configs: %w", rs, err)
	}
	out := map[string]Described{}
	for _, r := range resp.Resources {
		d := Described{topicrules.Configs{}, topicrules.Configs{}, kerr.ErrorForCode(r.ErrorCode)}
		for _, c := range r.Configs {
			e := topicrules.Entry{Dynamic: c.Source == kmsg.ConfigSourceDynamicTopicConfig || c.Source == kmsg.ConfigSourceGroupConfig}
			if rs == Groups && !e.Dynamic {
				continue
			}
			if c.Value != nil {
				e.Value = *c.Value
			}
			d.Configs[c.Name] = e
			if !e.Dynamic {
				d.Inherits[c.Name] = e
			} else if v, ok := inherited(c.ConfigSynonyms); ok {
				d.Inherits[c.Name] = topicrules.Entry{Value: v}
			}
		}
		out[r.ResourceName] = d
	}
	return out, nil
}

// Defaults returns all topic configs that a cluster supports, by describing one of its topics. Each entry is the value that a topic
// inherits. If the broker doesn't report the inherited value, the entry is the topic's own value, and has Dynamic set.
func Defaults(ctx context.Context, cl *kgo.Client, topic string) (topicrules.Configs, error) {
	found, err := Describe(ctx, cl, []string{topic})
	d := found[topic]
	err = cmp.Or(err, d.Err)
	if err != nil {
		return nil, fmt.Errorf("the destination: describe configs of topic %s (needs DescribeConfigs on it): %w", topic, err)
	}
	maps.Copy(d.Configs, d.Inherits)
	return d.Configs, nil
}

// inherited returns the value that a topic would inherit: the broker-level synonym with the highest precedence. Hours and minutes are
// converted to milliseconds.
func inherited(synonyms []kmsg.DescribeConfigsResponseResourceConfigConfigSynonym) (string, bool) {
	for _, s := range synonyms {
		if s.Source == kmsg.ConfigSourceDynamicTopicConfig || s.Value == nil {
			continue
		}
		unit := map[string]time.Duration{".hours": time.Hour, ".minutes": time.Minute}[path.Ext(s.Name)]
		if n, err := strconv.ParseInt(*s.Value, 10, 64); err == nil && unit > 0 {
			return strconv.FormatInt(max(n*unit.Milliseconds(), -1), 10), true
		}
		return *s.Value, true
	}
	return "", false
}

// AlterEach applies the planned config changes to topics, and waits briefly until all brokers have them. If a policy forbids one config,
// the others are still altered. refused has the reason for each refused config, by topic and key.
func AlterEach(ctx context.Context, cl *kgo.Client, plans map[string]topicrules.Plan) (refused map[string]map[string]error, err error) {
	return Topics.AlterEach(ctx, cl, plans)
}

// AlterEach is like the function [AlterEach], but for resources of type rs.
func (rs ResourceType) AlterEach(
	ctx context.Context,
	cl *kgo.Client,
	plans map[string]topicrules.Plan,
) (map[string]map[string]error, error) {
	return rs.alterEach(ctx, cl, plans, false)
}

// ValidateEach returns the refusals that [ResourceType.AlterEach] would get, and changes nothing.
func (rs ResourceType) ValidateEach(
	ctx context.Context,
	cl *kgo.Client,
	plans map[string]topicrules.Plan,
) (map[string]map[string]error, error) {
	return rs.alterEach(ctx, cl, plans, true)
}

func (rs ResourceType) alterEach(
	ctx context.Context,
	cl *kgo.Client,
	plans map[string]topicrules.Plan,
	validateOnly bool,
) (refused map[string]map[string]error, err error) {
	plans = maps.Clone(plans)
	maps.DeleteFunc(plans, func(_ string, p topicrules.Plan) bool { return len(p.Alter)+len(p.Drop) == 0 })
	whole, err := rs.alterAll(ctx, cl, plans, validateOnly)
	if err != nil {
		return nil, err
	}
	refused = map[string]map[string]error{}
	byKey := map[string]map[string]topicrules.Plan{}
	for topic := range whole {
		for key, one := range plans[topic].ByKey() {
			if byKey[key] == nil {
				byKey[key] = map[string]topicrules.Plan{}
			}
			byKey[key][topic] = one
		}
	}
	// The keys are altered in reverse alphabetical order, so that min.compaction.lag.ms is lowered before max.compaction.lag.ms. Brokers
	// refuse a maximum that is below the minimum.
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(byKey))) {
		refusals, err := rs.alterAll(ctx, cl, byKey[key], validateOnly)
		if err != nil {
			return nil, err
		}
		for topic, why := range refusals {
			if refused[topic] == nil {
				refused[topic] = map[string]error{}
			}
			refused[topic][key] = why
			plans[topic] = plans[topic].Without(key)
		}
	}
	if !validateOnly {
		rs.awaitPropagation(ctx, cl, plans)
	}
	return refused, nil
}

// alterAll sends the planned changes, and returns the refusals by resource name. Any other failure is returned as the error.
func (rs ResourceType) alterAll(
	ctx context.Context,
	cl *kgo.Client,
	plans map[string]topicrules.Plan,
	validateOnly bool,
) (map[string]error, error) {
	refused := map[string]error{}
	// The resources are sent in chunks, because a controller accepts at most 10,000 changes in one request.
	for topics := range slices.Chunk(slices.Sorted(maps.Keys(plans)), 500) {
		req := kmsg.NewPtrIncrementalAlterConfigsRequest()
		req.ValidateOnly = validateOnly
		for _, topic := range topics {
			r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceType(rs), ResourceName: topic}
			for k, v := range plans[topic].Alter {
				r.Configs = append(r.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
					Name:  k,
					Op:    kmsg.IncrementalAlterConfigOpSet,
					Value: &v,
				})
			}
			for _, k := range plans[topic].Drop {
				r.Configs = append(r.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
					Name: k,
					Op:   kmsg.IncrementalAlterConfigOpDelete,
				})
			}
			req.Resources = append(req.Resources, r)
		}
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return nil, fmt.Errorf("alter %s configs on the destination: %w", rs, err)
		}
		for _, r := range resp.Resources {
			err := kerr.ErrorForCode(r.ErrorCode)
			if err != nil && r.ErrorMessage != nil {
				err = fmt.Errorf("%w (%s)", err, problem.Name(*r.ErrorMessage, 500))
			}
			switch {
			case RefusedConfig(err):
				refused[r.ResourceName] = err
			case err != nil:
				return nil, fmt.Errorf("alter configs of %s %s on the destination: %w", rs, problem.Name(r.ResourceName, 250), err)
			}
		}
	}
	return refused, nil
}

// propagationTimeout limits the wait for a broker that hangs, or that accepts a config and then ignores it.
const propagationTimeout = 2 * time.Second

// awaitPropagation waits until every broker reports the changed configs. The controller confirms a change before the brokers have it.
func (rs ResourceType) awaitPropagation(ctx context.Context, cl *kgo.Client, plans map[string]topicrules.Plan) {
	keys := map[string]bool{}
	for _, p := range plans {
		for k := range p.ByKey() {
			keys[k] = true
		}
	}
	if len(keys) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, propagationTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, b := range cl.DiscoveredBrokers() {
		wg.Go(func() {
			waiting := slices.Sorted(maps.Keys(plans))
			for pauses := backoff.New(5*time.Millisecond, 200*time.Millisecond); ; {
				found, err := rs.Describe(ctx, b, waiting, slices.Collect(maps.Keys(keys))...)
				waiting = slices.DeleteFunc(waiting, func(topic string) bool {
					return found[topic].Err != nil || plans[topic].IsApplied(found[topic].Configs)
				})
				if err != nil || len(waiting) == 0 || !pauses.Sleep(ctx) {
					return
				}
			}
		})
	}
	wg.Wait()
}
