package check

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// checkDestinationTopics compares each selected source topic with the destination's topic of the same name, or with the topic that the
// mirror would create.
func (k *checker) checkDestinationTopics(
	ctx context.Context,
	m *config.Mirror,
	dst *checkedCluster,
	sources, have kadm.TopicDetails,
	configs kadm.ResourceConfigs,
) {
	filter, err := mirror.NewConfigFilter(m.Configs.Include, m.Configs.Exclude)
	if err != nil {
		k.add(Fail, m.Name, "configs", "%v", err)
		return
	}
	k.checkPolicies(ctx, m, filter, dst, have, configs)
	var doubtful []string
	for _, rc := range configs {
		if have.Has(rc.Name) {
			k.checkTopicMatches(ctx, m, dst, sources[rc.Name], have[rc.Name])
		}
		if len(mirror.ReviewConfigs(filter, rc.Configs, nil)) > 0 {
			doubtful = append(doubtful, rc.Name)
		}
	}
	dstConfigs := destinationConfigs(ctx, m, dst, have, doubtful)
	topics := map[string][]string{} // keyed by the warning's text, because broker defaults cause the same warning for many topics
	for _, rc := range configs {
		for _, text := range mirror.ReviewConfigs(filter, rc.Configs, dstConfigs[rc.Name]) {
			topics[text] = append(topics[text], rc.Name)
		}
	}
	for _, text := range slices.Sorted(maps.Keys(topics)) {
		slices.Sort(topics[text])
		k.add(Warn, m.Name, "configs", "%v: %s", topics[text], text)
	}
}

// checkPolicies reports the topics that the destination's policies would not let the mirror create or configure as it needs to.
func (k *checker) checkPolicies(
	ctx context.Context,
	m *config.Mirror,
	filter mirror.ConfigFilter,
	dst *checkedCluster,
	have kadm.TopicDetails,
	configs kadm.ResourceConfigs,
) {
	var absent kadm.ResourceConfigs
	var compacted []string
	for _, rc := range configs {
		if rc.Err == nil && !have.Has(rc.Name) {
			absent = append(absent, rc)
		}
		if slices.ContainsFunc(rc.Configs, func(c kadm.Config) bool {
			return c.Key == "cleanup.policy" && strings.Contains(c.MaybeValue(), "compact")
		}) {
			compacted = append(compacted, rc.Name)
		}
	}
	topics := map[string][]string{} // keyed by the reason for the refusal
	dispensable := map[string]bool{}
	for name, err := range mirror.TryTopics(ctx, dst.adm, filter, m.MinCompactionLag.Std(), int16(m.ReplicationFactor), absent) {
		topics[err.Error()] = append(topics[err.Error()], name)
		dispensable[err.Error()] = errors.Is(err, brokerprobe.ErrDispensable)
	}
	for _, why := range slices.Sorted(maps.Keys(topics)) {
		slices.Sort(topics[why])
		if dispensable[why] {
			k.add(Warn, m.Name, "destination topics", "%v: %s", topics[why], why).
				adviseWith(afterSemicolon, "allow it there, or name it in configs.exclude")
			continue
		}
		k.add(Fail, m.Name, "destination topics", "%v can't be created: %s", topics[why], why).
			adviseWith(afterSemicolon, "the records need that config, so allow it there, change it on the source, or exclude the topics")
	}
	slices.Sort(compacted)
	if len(compacted) > 0 && brokerprobe.Refused(k.cleanerRefusal) {
		k.add(Warn, m.Name, "cleaner", "%v are compacted, and can't be rebuilt after a truncation while they are mirrored, "+
			"because the brokers don't let their cleaner be switched off. A failover still works: %v", compacted, k.cleanerRefusal)
	}
}

// checkTopicMatches reports a destination topic that can't be a copy of the source's topic. That is the case if the source's topic id has
// changed, or if the destination's topic has more partitions.
func (k *checker) checkTopicMatches(ctx context.Context, m *config.Mirror, dst *checkedCluster, source, have kadm.TopicDetail) {
	level := Fail
	if v, err := dst.loadLedger(ctx); err == nil && v != nil {
		switch p, id := v.Partition(source.Topic, 0), ledger.ID(source.ID); {
		case p == nil || p.Record == nil || !m.HasName(p.Record.Mirror):
		case p.Record.State == epoch.StateStopped:
			level = Warn // the topic has failed over, so a mismatch matters only for a failback
		case k.sourceIsCopy(source.Topic):
		case !id.IsZero() && !p.Record.SourceTopicID.IsZero() && id != p.Record.SourceTopicID:
			k.add(Fail, m.Name, "topics",
				"topic %s on the source is not the topic that was mirrored (its id is %s, not %s): it was deleted and created again, "+
					"or source.bootstrap leads to another cluster", source.Topic, id, p.Record.SourceTopicID)
		}
	}
	if dstCount, srcCount := len(have.Partitions), len(source.Partitions); dstCount > srcCount && source.Err == nil {
		k.add(level, m.Name, "destination topics",
			"topic %s has %d partitions on the destination but %d on the source, so it can't be mirrored", source.Topic, dstCount, srcCount).
			advise("add partitions on the source, delete the destination's topic, or exclude it")
	}
}

// destinationConfigs returns the configs that the named topics have on the destination, or would inherit if they were created. A topic has
// no configs in the result if the destination doesn't return them. The caller's warning then says that the values are unknown.
func destinationConfigs(
	ctx context.Context,
	m *config.Mirror,
	dst *checkedCluster,
	have kadm.TopicDetails,
	names []string,
) map[string][]kadm.Config {
	out := map[string][]kadm.Config{}
	var present, absent []string
	for _, name := range names {
		if have.Has(name) {
			present = append(present, name)
		} else {
			absent = append(absent, name)
		}
	}
	rcs, _ := dst.adm.DescribeTopicConfigs(ctx, present...)
	for _, rc := range rcs {
		out[rc.Name] = rc.Configs
	}
	if len(absent) > 0 {
		// A CreateTopics request with validate_only returns the configs that the topic would have (KIP-525).
		tried, _ := dst.adm.ValidateCreateTopics(ctx, 1, int16(cmp.Or(m.ReplicationFactor, -1)), nil, absent[0])
		defaults := slices.Collect(maps.Values(tried[absent[0]].Configs))
		for _, name := range absent {
			out[name] = defaults
		}
	}
	return out
}
