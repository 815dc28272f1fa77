package topicrules

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Whenever the topic's policy has delete, its retention must be off.
func TestACompactedTopicDeletesOnlyFiller(t *testing.T) {
	source := func() Configs {
		return Configs{"cleanup.policy": {"compact", true}, "retention.ms": {"1000", true}, "retention.bytes": {Value: "-1"}}
	}
	f := Facts{Source: source(), Rules: Rules{Fills: true}, Filling: true}
	f.Topic = source()
	sync := func(policy, retention string) {
		t.Helper()
		p := f.Plan()
		for k, v := range p.Alter {
			f.Topic[k] = Entry{v, true}
		}
		f.Set = p.Set
		if p.Alter["cleanup.policy"] == fillPolicy {
			require.Equal(t, "-1", p.Alter["retention.ms"], "another instance may have changed it since it was described")
		}
		require.Equal(t, [2]string{policy, retention}, [2]string{f.Topic["cleanup.policy"].Value, f.Topic["retention.ms"].Value})
	}
	sync("compact", "-1")
	sync(fillPolicy, "-1")
	sync(fillPolicy, "-1")

	stopped := f
	stopped.FailedOver = true
	require.Equal(t, "compact", stopped.Plan().Alter["cleanup.policy"])

	f.Filling = false
	sync("compact", "-1")
	sync("compact", "1000")
}
