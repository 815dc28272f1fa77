package check

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// checkTopics checks the topics that the mirror selects, and returns them with their configs. It returns nil if the topics can't be
// determined.
func (k *checker) checkTopics(
	ctx context.Context,
	m *config.Mirror,
	filter *mirror.TopicFilter,
	src, dst *checkedCluster,
) (kadm.TopicDetails, kadm.ResourceConfigs) {
	listed, err := ask.MetadataQuery{All: true, Rights: true}.Send(ctx, src.cl)
	if err != nil {
		k.add(Fail, m.Name, "topics", "can't be listed: %v", err)
		return nil, nil
	}
	all := listed.Topics
	all.FilterInternal()
	k.checkUnderscoreTopics(m, filter, all)
	var names []string
	selected := kadm.TopicDetails{}
	partitions, bad := 0, 0
	for name, t := range all {
		if ok, _ := filter.Select(name, t.IsInternal); !ok {
			continue
		}
		names = append(names, name)
		selected[name] = t
		partitions += len(t.Partitions)
		if t.Err != nil {
			bad++
			k.add(Fail, m.Name, "topics", "topic %s can't be used: %v", name, t.Err)
			continue
		}
		if l := brokerprobe.MissingRights(t, kmsg.ACLOperationRead, kmsg.ACLOperationDescribe, kmsg.ACLOperationDescribeConfigs); l != "" {
			bad++
			k.add(Fail, m.Name, "rights", "the user lacks %s on topic %s of the source", l, name).
				advise("add the ACLs")
			continue
		}
		l := brokerprobe.MissingRights(t, kmsg.ACLOperationWrite, kmsg.ACLOperationAlter, kmsg.ACLOperationAlterConfigs)
		if l != "" && k.c.TwoWay() {
			k.add(Fail, m.Name, "rights", "the user lacks %s on topic %s of the source, so nothing could be mirrored back", l, name).
				advise("add the ACLs")
		}
	}
	slices.Sort(names)
	if k.checkUnmatchedIncludes(ctx, m, filter, src, all, len(names)) && len(names) == 0 {
		return nil, nil
	}
	if len(names) == 0 {
		k.add(Warn, m.Name, "topics", "none of the source's %d topics matches topics.include and is not excluded", len(all))
		return selected, nil
	}
	if bad == 0 {
		k.add(OK, m.Name, "topics", "%s with %s can be read", plural.Of(len(names), "topic"), plural.Of(partitions, "partition"))
	}
	configs, largest := k.checkSourceConfigs(ctx, m, src, names)
	if dst == nil {
		return selected, configs
	}
	k.checkRequestSize(ctx, m, dst, largest)
	have, err := ask.MetadataQuery{Topics: names, Rights: true}.Send(ctx, dst.cl)
	if err := cmp.Or(err, have.TopicErr()); err != nil {
		k.add(Fail, m.Name, "destination topics", "can't be listed (needs Describe on each of them): %v", err)
		return selected, configs
	}
	k.checkExistingTopics(ctx, m, src, dst, have.Topics, names)
	k.checkDestinationTopics(ctx, m, dst, all, have.Topics, configs)
	return selected, configs
}

// checkSourceConfigs reads the configs of the source's topics. It returns the configs, and the size of the largest batch that any of the
// topics accepts.
func (k *checker) checkSourceConfigs(
	ctx context.Context,
	m *config.Mirror,
	src *checkedCluster,
	names []string,
) (_ kadm.ResourceConfigs, largest int64) {
	rcs, err := src.adm.DescribeTopicConfigs(ctx, names...)
	if err != nil {
		k.add(Fail, m.Name, "configs", "topic configs of the source can't be read: %v", err)
		return nil, 0
	}
	for _, rc := range rcs {
		if rc.Err != nil {
			k.add(Fail, m.Name, "configs", "configs of topic %s of the source can't be read (needs DescribeConfigs): %v", rc.Name, rc.Err)
			continue
		}
		for _, c := range rc.Configs {
			if c.Key == "max.message.bytes" {
				if n, err := strconv.ParseInt(c.MaybeValue(), 10, 64); err == nil {
					largest = max(largest, n)
				}
			}
		}
	}
	if limit := int64(k.c.Limits.MaxFrameBytes); largest > limit {
		k.add(Fail, m.Name, "limits", "a topic of the source allows batches of %d bytes, limits.max_frame_bytes is %d", largest, limit).
			advise("raise it")
	}
	return rcs, largest
}

// checkRequestSize checks that the largest batch fits into one request to the destination's brokers. The limits of the destination's topics
// need no check, because the mirror sets them.
func (k *checker) checkRequestSize(ctx context.Context, m *config.Mirror, dst *checkedCluster, largest int64) {
	const key = "socket.request.max.bytes"
	brokers, err := ask.BrokerConfigs(ctx, dst.cl, dst.meta.Brokers.NodeIDs()...)
	if err != nil {
		return // checkSessionTimeout has reported this error
	}
	for _, name := range slices.Sorted(maps.Keys(brokers)) {
		if n := brokers[name].Int(key); n >= 0 && n < largest+1<<16 {
			k.add(Fail, m.Name, "limits",
				"a topic of the source allows batches of %d bytes, "+
					"broker %s of the destination takes requests up to %d (%s)", largest, name, n, key).
				advise("raise it there")
			return
		}
	}
	k.add(OK, m.Name, "limits",
		"batches up to %d bytes fit; topics are created with the source's max.message.bytes and open timestamp bounds", largest)
}

// checkExistingTopics checks the selected topics that already exist on the destination. It reports missing rights, and topics that contain
// records which this mirror didn't write.
func (k *checker) checkExistingTopics(
	ctx context.Context,
	m *config.Mirror,
	src, dst *checkedCluster,
	have kadm.TopicDetails,
	names []string,
) {
	at, err := ledger.Locate(ctx, dst.cl)
	mirrored := at != "" || err != nil
	var found []string
	for _, name := range names {
		t, ok := have[name]
		if !ok || t.Err != nil || slices.Contains(k.lostLedgerTopics, name) {
			continue
		}
		found = append(found, name)
		if l := brokerprobe.MissingRights(t, kmsg.ACLOperationWrite, kmsg.ACLOperationRead, kmsg.ACLOperationDescribe); l != "" {
			k.add(Fail, m.Name, "rights", "the user lacks %s on topic %s of the destination", l, name).
				advise("add the ACLs")
		}
	}
	if len(found) == 0 {
		if len(k.lostLedgerTopics) == 0 {
			k.add(OK, m.Name, "destination topics", "none of the %d topics exists yet: they will be created", len(names))
		}
		return
	}
	foreign := found
	if mirrored {
		foreign = k.checkLedgerMirrors(ctx, m, dst, found, len(names))
	}
	full, err := nonEmptyPartitions(ctx, dst, foreign)
	switch {
	case err != nil:
		k.add(Warn, m.Name, "destination topics", "%v", err)
	case len(full) > 0:
		k.checkNonEmptyTopics(ctx, m, src, dst, have, full)
	case !mirrored:
		k.add(OK, m.Name, "destination topics", "%d of %d topics exist and are empty", len(found), len(names))
	}
}

// checkLedgerMirrors checks that the ledger assigns none of the topics to another mirror. It returns the topics that have no entry in the
// ledger.
func (k *checker) checkLedgerMirrors(
	ctx context.Context,
	m *config.Mirror,
	dst *checkedCluster,
	found []string,
	of int,
) (foreign []string) {
	owners, err := mirrorsInLedger(ctx, dst)
	if err != nil {
		k.add(Fail, m.Name, "ledger", "it can't be read (needs Read and Describe on its topic): %v", err)
		return nil
	}
	var ours, other []string
	var name string
	for _, t := range found {
		switch by, ok := owners[t]; {
		case !ok:
			foreign = append(foreign, t)
		case !m.HasName(by):
			other = append(other, t)
			name = by
		default:
			ours = append(ours, t)
		}
	}
	if len(other) > 0 {
		k.add(Fail, m.Name, "ledger", "%v belong to mirror %q in the ledger: was this mirror renamed", other, name).
			adviseWith(afterQuestion, "Give it that name again, or exclude them")
	}
	k.add(OK, m.Name, "ledger", "%d of %d topics are mirrored already", len(ours), of)
	return foreign
}

// mirrorsInLedger maps each topic in the ledger to the name of its mirror.
func mirrorsInLedger(ctx context.Context, s *checkedCluster) (map[string]string, error) {
	v, err := s.loadLedger(ctx)
	if v == nil {
		return nil, err
	}
	out := map[string]string{}
	for _, p := range v.All() {
		if p.Record != nil {
			out[p.Topic] = p.Record.Mirror
		}
	}
	return out, nil
}

// nonEmptyPartitions returns the high watermark of each of the topics' partitions that holds records.
func nonEmptyPartitions(ctx context.Context, s *checkedCluster, names []string) (map[string]map[int32]int64, error) {
	starts, ends, _ := ask.Bounds(ctx, s.cl, logread.HighWatermark, names...)
	absent := func(_ partkey.Key, err error) bool { return ask.Absent(err) }
	if err := cmp.Or(starts.ErrExcept(absent), ends.ErrExcept(absent)); err != nil {
		return nil, fmt.Errorf("offsets can't be listed: %w", err)
	}
	full := map[string]map[int32]int64{}
	for k, end := range ends.Known() {
		if start := starts.Of(k.Topic, k.Partition); start.Err == nil && end > start.Offset {
			if full[k.Topic] == nil {
				full[k.Topic] = map[int32]int64{}
			}
			full[k.Topic][k.Partition] = end
		}
	}
	return full, nil
}
