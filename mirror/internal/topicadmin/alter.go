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

// Resources is a type of things that have configs.
type Resources kmsg.ConfigResourceType

// These are the types.
const (
	Topics = Resources(kmsg.ConfigResourceTypeTopic)
	Groups = Resources(kmsg.ConfigResourceTypeGroupConfig)
)

func (rs Resources) String() string {
	if rs == Groups {
		return "group"
	}
	return "topic"
}

// Described is a resource's configs as one broker knows them.
type Described struct {
	Configs  topicrules.Configs
	Inherits topicrules.Configs // what it would have without values of its own, as far as the broker tells
	Err      error
}

// Describe asks for the configs of topics in one request. from is a client, or one of its brokers.
func Describe(ctx context.Context, from kmsg.Requestor, topics []string, keys ...string) (map[string]Described, error) {
	return Topics.Describe(ctx, from, topics, keys...)
}

// Describe is the function of that name for any resources. Of a group it returns only the values that are set on it.
func (rs Resources) Describe(ctx context.Context, from kmsg.Requestor, names []string, keys ...string) (map[string]Described, error) {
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

// Defaults returns the topic configs that a cluster knows, as one of its topics shows them. An entry is what a topic
// inherits, unless it is dynamic.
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

// inherited returns the broker's value that takes precedence, in the unit of the topic's config.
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

// AlterEach applies plans, and waits briefly until the brokers know the result. One config that a policy forbids holds
// up no other. refused has the reason for each such config, by topic and key.
func AlterEach(ctx context.Context, cl *kgo.Client, plans map[string]topicrules.Plan) (refused map[string]map[string]error, err error) {
	return Topics.AlterEach(ctx, cl, plans)
}

// AlterEach is the function of that name for any resources.
func (rs Resources) AlterEach(ctx context.Context, cl *kgo.Client, plans map[string]topicrules.Plan) (map[string]map[string]error, error) {
	return rs.alterEach(ctx, cl, plans, false)
}

// TryEach returns what [Resources.AlterEach] would be refused, and changes nothing.
func (rs Resources) TryEach(ctx context.Context, cl *kgo.Client, plans map[string]topicrules.Plan) (map[string]map[string]error, error) {
	return rs.alterEach(ctx, cl, plans, true)
}

func (rs Resources) alterEach(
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
	// The order lowers min.compaction.lag.ms before max.compaction.lag.ms, which may not lie below it.
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(byKey))) {
		no, err := rs.alterAll(ctx, cl, byKey[key], validateOnly)
		if err != nil {
			return nil, err
		}
		for topic, why := range no {
			if refused[topic] == nil {
				refused[topic] = map[string]error{}
			}
			refused[topic][key] = why
			plans[topic] = plans[topic].Without(key)
		}
	}
	if !validateOnly {
		rs.spread(ctx, cl, plans)
	}
	return refused, nil
}

// alterAll returns the refusals by topic. Any other failure is its error.
func (rs Resources) alterAll(
	ctx context.Context,
	cl *kgo.Client,
	plans map[string]topicrules.Plan,
	validateOnly bool,
) (map[string]error, error) {
	refused := map[string]error{}
	// A controller takes at most 10,000 changes in one request.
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

// spreadLimit bounds the wait for a broker that hangs, or that accepts a config and ignores it.
const spreadLimit = 2 * time.Second

// spread waits until every broker has the changes. The controller confirms them earlier.
func (rs Resources) spread(ctx context.Context, cl *kgo.Client, plans map[string]topicrules.Plan) {
	keys := map[string]bool{}
	for _, p := range plans {
		for k := range p.ByKey() {
			keys[k] = true
		}
	}
	if len(keys) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, spreadLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, b := range cl.DiscoveredBrokers() {
		wg.Go(func() {
			left := slices.Sorted(maps.Keys(plans))
			for pauses := backoff.New(5*time.Millisecond, 200*time.Millisecond); ; {
				found, err := rs.Describe(ctx, b, left, slices.Collect(maps.Keys(keys))...)
				left = slices.DeleteFunc(left, func(topic string) bool {
					return found[topic].Err != nil || plans[topic].Done(found[topic].Configs)
				})
				if err != nil || len(left) == 0 || !pauses.Sleep(ctx) {
					return
				}
			}
		})
	}
	wg.Wait()
}
