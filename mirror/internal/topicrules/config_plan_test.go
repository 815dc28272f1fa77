package topicrules

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const forever = "9223372036854775807"

// cluster is one topic on a cluster with Kafka 4's defaults, and what a ledger there remembers.
type cluster struct{ own, set map[string]string }

func defaults() map[string]string {
	return map[string]string{
		"cleanup.policy": "delete", "compression.type": "producer", "max.message.bytes": "1048588", "message.timestamp.type": "CreateTime",
		"message.timestamp.before.max.ms": forever, "message.timestamp.after.max.ms": "3600000", "min.compaction.lag.ms": "0",
		"max.compaction.lag.ms": forever, "retention.ms": "604800000", "retention.bytes": "-1", "segment.bytes": "2000000",
		"min.insync.replicas": "1", "min.cleanable.dirty.ratio": "0.5",
	}
}

func (c *cluster) configs() Configs { return Join(c.own, defaults()) }

func (c *cluster) apply(f Facts) Plan {
	f.Destination = Destination{Topic: c.configs(), Defaults: Join(nil, defaults()), Set: c.set}
	f.Rules.MinLag = time.Hour
	p := f.Plan()
	maps.Copy(c.own, p.Alter)
	for _, k := range p.Drop {
		delete(c.own, k)
	}
	if f.FailedOver {
		maps.Copy(c.set, p.Alter)
	} else {
		c.set = p.Set
	}
	return p
}

func TestAFailoverGivesTheSourcesConfigs(t *testing.T) {
	for name, own := range map[string]map[string]string{
		"none":           {},
		"append time":    {"message.timestamp.type": "LogAppendTime"},
		"bounds":         {"message.timestamp.before.max.ms": "1000", "message.timestamp.after.max.ms": "2000"},
		"compression":    {"compression.type": "zstd"},
		"small batches":  {"max.message.bytes": "1000"},
		"compacted":      {"cleanup.policy": "compact", "max.message.bytes": "8388608", "max.compaction.lag.ms": "5000"},
		"lag, no policy": {"min.compaction.lag.ms": "7"},
		"size limit":     {"retention.bytes": "5000000", "min.insync.replicas": "2"},
	} {
		t.Run(name, func(t *testing.T) {
			from, to := &cluster{own: maps.Clone(own)}, &cluster{own: map[string]string{}}
			for range 4 { // nothing grows with a change of direction
				f := Facts{Source: Relevant(from.configs()), HiddenBytes: 2000000, Replicas: Replicas{Source: 3, Destination: 3}}
				to.apply(f)
				mirrored := to.configs()
				require.Equal(t, "CreateTime", mirrored["message.timestamp.type"].Value)
				require.Equal(t, "producer", mirrored["compression.type"].Value)
				require.Equal(t, forever, mirrored["message.timestamp.after.max.ms"].Value)
				require.GreaterOrEqual(t, mirrored.Int("max.message.bytes"), int64(1048588))
				require.Empty(t, to.apply(f).ByKey())

				f = Facts{Source: f.Source, FailedOver: true}
				to.apply(f)
				require.Equal(t, own, to.own)
				require.Empty(t, to.apply(f).ByKey())
				from, to = to, from
			}
		})
	}
}

func TestAFailoverLeavesAlone(t *testing.T) {
	for name, x := range map[string]struct {
		source, have Configs
		set, want    map[string]string
	}{
		"what a user has set since": {
			source: Configs{"compression.type": {"zstd", true}}, have: Configs{"compression.type": {"lz4", true}},
			set: map[string]string{"compression.type": "producer"},
		},
		"a policy for which the logs are not prepared": {
			source: Configs{"cleanup.policy": {"compact", true}}, have: Configs{"cleanup.policy": {"delete", true}},
			set: map[string]string{"cleanup.policy": "delete"},
		},
		"an excluded size limit": {source: Configs{"retention.bytes": {"5", true}}, have: Configs{"retention.bytes": {"-1", false}}},
		"the room for whole segments of dead batches": {
			source: Configs{"retention.bytes": {"1000", true}, "segment.bytes": {"100", false}},
			have:   Configs{"retention.bytes": {"1300", true}},
			set:    map[string]string{"retention.bytes": "1300"},
			want:   map[string]string{"retention.bytes": "1200"},
		},
		"the bound of a source before Kafka 3.6": {
			source: Configs{"message.timestamp.difference.max.ms": {"9", true}},
			have:   Configs{"message.timestamp.after.max.ms": {forever, true}},
			set:    map[string]string{"message.timestamp.after.max.ms": forever},
			want:   map[string]string{"message.timestamp.after.max.ms": "9"},
		},
	} {
		p := Facts{FailedOver: true, Source: x.source, Destination: Destination{Topic: x.have, Set: x.set}}.Plan()
		require.True(t, maps.Equal(x.want, p.Alter), "%s: %v", name, p.Alter)
		require.Empty(t, p.Drop, name)
	}
}

func TestARemovedConfigComesBack(t *testing.T) {
	former := &cluster{own: map[string]string{"retention.ms": "-1", "segment.bytes": "3000000", "flush.ms": "5"}}
	theirs := map[string]string{"retention.ms": "-1", "segment.bytes": "3000000", "flush.ms": "5"}
	filter, err := NewConfigFilter([]string{".*"}, []string{"segment.bytes"})
	require.NoError(t, err)
	former.set = AdoptedAtFailback(former.configs(), theirs, filter)
	p := former.apply(Facts{Source: Join(nil, defaults()), Rules: Rules{Filter: filter}})
	require.Equal(t, []string{"retention.ms"}, p.Drop)
}

func TestAHoldIsLeftAlone(t *testing.T) {
	src := &cluster{own: map[string]string{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.1"}}
	for _, hold := range CleanerPauseConfigs() {
		c := &cluster{own: map[string]string{}}
		set := c.apply(Facts{Source: src.configs()}).Set
		require.False(t, c.configs().CleanerOff())
		maps.Copy(c.own, hold)
		require.Equal(t, set, c.apply(Facts{Source: src.configs(), CleanerPaused: true}).Set)
		require.True(t, c.configs().CleanerOff())
	}
}

func TestMinInSyncReplicas(t *testing.T) {
	own := func(v string) Entry { return Entry{v, true} }
	inherits := func(v string) Entry { return Entry{v, false} }
	for name, x := range map[string]struct {
		source, here Entry
		replicas     Replicas
		want, warns  string
	}{
		"set on the source":    {source: own("2"), here: inherits("1"), replicas: Replicas{Source: 2, Destination: 2}, want: "2"},
		"the source's default": {source: inherits("2"), here: inherits("1"), replicas: Replicas{Source: 3, Destination: 3}, want: "2"},
		"a safer default here": {source: inherits("1"), here: inherits("2"), replicas: Replicas{Source: 3, Destination: 3}},
		"the operator's value": {source: own("2"), here: own("1"), replicas: Replicas{Source: 3, Destination: 3}},
		"one broker": {
			source:   own("2"),
			here:     inherits("1"),
			replicas: Replicas{Source: 2, Destination: 1},
			warns:    "is 2 on the source and 1 on the destination, which is too few for its min.insync.replicas of 2",
		},
		"one broker may still fail": {
			source:   own("3"),
			here:     inherits("1"),
			replicas: Replicas{Source: 5, Destination: 3},
			want:     "2",
			warns:    "min.insync.replicas of 3",
		},
		"fewer replicas, but enough": {
			source:   own("2"),
			here:     inherits("1"),
			replicas: Replicas{Source: 4, Destination: 3},
			want:     "2",
			warns:    "3 on the destination, so the copy",
		},
		"replication_factor is set": {
			source:   own("2"),
			here:     inherits("1"),
			replicas: Replicas{Source: 3, Destination: 1, Configured: true},
		},
	} {
		f := Facts{Source: Configs{minInSync: x.source}, Destination: Destination{Topic: Configs{minInSync: x.here}}, Replicas: x.replicas}
		require.Equal(t, x.want, f.Plan().Alter[minInSync], name)
		if x.warns == "" {
			require.Empty(t, f.ReplicationWarnings(), name)
		} else {
			require.Contains(t, f.ReplicationWarnings()[0], x.warns, name)
		}
	}
}
