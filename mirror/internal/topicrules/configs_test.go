package topicrules

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func known(keys ...string) Configs {
	out := Configs{}
	for _, k := range keys {
		out[k] = Entry{}
	}
	return out
}

func TestWantedConfigs(t *testing.T) {
	src := Configs{
		"cleanup.policy":                 {Value: "compact"},
		"retention.ms":                   {Value: "1000", Dynamic: true},
		"segment.ms":                     {Value: "5"}, // inherited, and follows all the same
		"min.insync.replicas":            {Value: "2", Dynamic: true},
		"unclean.leader.election.enable": {Value: "true", Dynamic: true},
		"message.timestamp.type":         {Value: "LogAppendTime", Dynamic: true},
		"max.message.bytes":              {Value: "1048588"},
		"min.compaction.lag.ms":          {Value: "0"},
		"max.compaction.lag.ms":          {Value: "5000", Dynamic: true},
		"remote.storage.enable":          {Value: "true", Dynamic: true},
	}
	want := Wanted(src, nil, Rules{MinLag: time.Hour})
	require.Equal(t, map[string]string{
		"cleanup.policy":                      "compact",
		"retention.ms":                        "1000",
		"segment.ms":                          "5",
		"compression.type":                    "producer",
		"message.timestamp.type":              "CreateTime",
		"message.timestamp.before.max.ms":     "9223372036854775807",
		"message.timestamp.after.max.ms":      "9223372036854775807",
		"message.timestamp.difference.max.ms": "9223372036854775807",
		"max.message.bytes":                   "3145752",
		"min.compaction.lag.ms":               "3600000",
		"max.compaction.lag.ms":               "3600000",
	}, want, "H1: the floor of the compaction lag; what is never synced is not")

	k := known("cleanup.policy", "compression.type", "message.timestamp.type", "max.message.bytes", "min.compaction.lag.ms")
	require.Equal(t, map[string]string{
		"cleanup.policy": "compact", "compression.type": "producer", "message.timestamp.type": "CreateTime",
		"max.message.bytes": "3145752", "min.compaction.lag.ms": "3600000",
	}, Wanted(src, k, Rules{MinLag: time.Hour}), "a key the destination doesn't know is left out")

	f, err := NewConfigFilter([]string{"retention.*", "segment.ms"}, []string{"retention.ms"})
	require.NoError(t, err)
	src["segment.ms"] = Entry{"7", true}
	src["retention.bytes"] = Entry{"9", true}
	src["cleanup.policy"] = Entry{"delete", true}
	require.Equal(t, map[string]string{
		"segment.ms":                          "7",
		"retention.bytes":                     "9",
		"cleanup.policy":                      "delete",
		"compression.type":                    "producer",
		"message.timestamp.type":              "CreateTime",
		"message.timestamp.before.max.ms":     "9223372036854775807",
		"message.timestamp.after.max.ms":      "9223372036854775807",
		"message.timestamp.difference.max.ms": "9223372036854775807",
		"max.message.bytes":                   "1048588",
	}, Wanted(src, nil, Rules{Filter: f, MinLag: time.Hour}), "the filter is for what follows, not for what a mirror needs")
	_, err = NewConfigFilter(nil, []string{"("})
	require.ErrorContains(t, err, "config expression")
}

// What failbacks carry to and fro doesn't grow without end: each side takes the
// other's value, which it has from here.
func TestMaxMessageBytesSettles(t *testing.T) {
	src := Configs{"cleanup.policy": {Value: "compact"}, "max.message.bytes": {Value: "1048588"}}
	for range 20 {
		src["max.message.bytes"] = Entry{Wanted(src, nil, Rules{})["max.message.bytes"], true}
	}
	require.Equal(t, "67108864", src["max.message.bytes"].Value)
	src["max.message.bytes"] = Entry{"80000000", true}
	require.Equal(t, "80000000", Wanted(src, nil, Rules{})["max.message.bytes"], "never below the source's")
}

// CF-03, and a config that the source sets back to its default: only what
// differs is altered, and only what Lockstep has set itself is taken away.
func TestPlanConfigs(t *testing.T) {
	have := Configs{
		"same":      {"1", true},
		"other":     {"1", true},
		"default":   {"5", false}, // as wanted by inheritance
		"own":       {"x", true},  // the operator's
		"dropped":   {"3", true},  // ours, the source has none any more
		"retouched": {"9", true},  // ours once, the operator gave it another value
		"reset":     {"4", false}, // ours once, the operator took it away
	}
	p := PlanChanges(have, map[string]string{"same": "1", "other": "2", "default": "5", "new": "6"},
		map[string]string{"same": "1", "dropped": "3", "retouched": "8", "reset": "2", "other": "0"})
	require.Equal(t, map[string]string{"other": "2", "new": "6"}, p.Alter)
	require.Equal(t, []string{"dropped"}, p.Drop)
	require.Equal(t, map[string]string{"same": "1", "other": "2", "new": "6", "dropped": "3"}, p.Set)

	delete(have, "dropped")
	have["other"], have["new"] = Entry{"2", true}, Entry{"6", true}
	again := PlanChanges(have, map[string]string{"same": "1", "other": "2", "default": "5", "new": "6"}, p.Set)
	require.Empty(t, again.Alter, "nothing differs, nothing is altered")
	require.Empty(t, again.Drop)
	require.Equal(t, map[string]string{"same": "1", "other": "2", "new": "6"}, again.Set)

	require.Empty(t, PlanChanges(Configs{"retention.ms": {"5", true}}, map[string]string{}, nil).Drop,
		"nothing remembered, nothing taken away")
}

func TestTopicFilter(t *testing.T) {
	f, err := NewTopicFilter([]string{"orders.*|pay", "x"}, []string{"__.*", "orders-secret"})
	require.NoError(t, err)
	for topic, want := range map[string]bool{
		"orders":        true,
		"orders-1":      true,
		"orders-secret": false,
		"pay":           true,
		"payments":      false,
		"x":             true,
		"xx":            false,
		"my-orders":     false,
		"__x":           false,
	} {
		require.Equal(t, want, f.Match(topic), topic)
	}
	_, err = NewTopicFilter([]string{"("}, nil)
	require.Error(t, err)
}
