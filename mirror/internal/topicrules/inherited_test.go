package topicrules

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestInheritedRetention(t *testing.T) {
	const key = "retention.ms"
	own := func(v string) Entry { return Entry{v, true} }
	inherits := func(v string) Entry { return Entry{v, false} }
	for name, x := range map[string]struct {
		source, here Entry  // here is zero for a new topic; the destination's default is 7
		set, want    string // want "": the key is not set
	}{
		"new topic, equal defaults":      {source: inherits("7")},
		"new topic, source keeps more":   {source: inherits("-1"), want: "-1"},
		"new topic, source keeps less":   {source: inherits("1"), want: "1"},
		"mirrored by an earlier release": {source: inherits("-1"), here: inherits("7"), want: "-1"},
		"source default changes":         {source: inherits("9"), here: own("-1"), set: "-1", want: "9"},
		"defaults become equal":          {source: inherits("7"), here: own("9"), set: "9"},
		"operator keeps more":            {source: inherits("9"), here: own("-1")},
		"operator keeps less":            {source: inherits("7"), here: own("1"), want: "7"},
		"source topic sets its own":      {source: own("7"), here: own("-1"), want: "7"},
	} {
		src := Configs{"cleanup.policy": inherits("delete"), key: x.source}
		d := Destination{Defaults: Configs{key: inherits("7")}, Set: map[string]string{key: x.set}}
		if x.here != (Entry{}) {
			d.Topic = Configs{key: x.here}
		}
		want := Wanted(src, nil, Rules{})
		d.OmitRedundant(want, src)
		require.Equal(t, x.want, want[key], name)
	}
}

func TestExcludedConfigsAreDescribed(t *testing.T) {
	with := func(ms string) Configs {
		return Configs{"cleanup.policy": {Value: "delete"}, "retention.ms": {Value: ms}}
	}
	f, err := NewConfigFilter([]string{"segment.*"}, nil)
	require.NoError(t, err)
	require.NotContains(t, Wanted(with("7"), nil, Rules{Filter: f}), "retention.ms")
	require.Empty(t, ExclusionWarnings(with("7"), with("7"), f))
	require.Empty(t, ExclusionWarnings(with("7"), with("1"), ConfigFilter{}))
	require.Equal(t, []string{
		"retention.ms is 7 on the source and -1 (unlimited) on the destination, because configs.include leaves it out",
	}, ExclusionWarnings(with("7"), with("-1"), f))
	require.Contains(t, ExclusionWarnings(with("7"), with("1"), f)[0], "deletes records")
	require.Contains(t, ExclusionWarnings(with("7"), nil, f)[0], "unknown on the destination")
}

func TestSpoolIsNeverMirrored(t *testing.T) {
	f, err := NewTopicFilter([]string{".*", "__lockstep_spool"}, nil)
	require.NoError(t, err)
	for _, name := range []string{"__lockstep_spool", "__lockstep_spool.orders"} {
		ok, why := f.Select(name, false)
		require.False(t, ok || f.Match(name), name)
		require.Contains(t, why, "never mirrored")
	}
}
