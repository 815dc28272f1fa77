package topicrules

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// kafka3 knows all three keys, and has a default for the former one.
func kafka3(own map[string]string, former string) Configs {
	return Join(own, map[string]string{legacyBound: former, boundBefore: forever, boundAfter: forever})
}

func TestTheFormerBoundIsSetOnlyWithoutItsSuccessors(t *testing.T) {
	const almost = "9223372036854775806"
	for name, x := range map[string]struct {
		defaults Configs
		want     map[string]string
	}{
		"Kafka 3.5":              {Configs{legacyBound: {Value: "9"}}, map[string]string{legacyBound: forever}},
		"Kafka 3.9":              {kafka3(nil, forever), map[string]string{boundBefore: forever, boundAfter: forever}},
		"Kafka 3.9 with a bound": {kafka3(nil, "9"), map[string]string{boundBefore: almost, boundAfter: almost}},
	} {
		require.Equal(t, x.want, Facts{Destination: Destination{Defaults: x.defaults}}.Plan().Alter, name)
	}

	here := Destination{Topic: kafka3(nil, forever), Defaults: kafka3(nil, forever)}
	p := Facts{FailedOver: true, Source: kafka3(map[string]string{legacyBound: "9", boundAfter: "5"}, forever), Destination: here}.Plan()
	require.Equal(t, map[string]string{boundBefore: "9", boundAfter: "5"}, p.Alter)
}

func TestTheFormerBoundIsTakenAway(t *testing.T) {
	hidden := Join(map[string]string{legacyBound: ""}, defaults())
	for name, here := range map[string]Destination{
		"Kafka 3.9": {
			kafka3(map[string]string{legacyBound: forever}, forever), kafka3(nil, forever), map[string]string{legacyBound: forever},
		},
		"Kafka 4.1":                   {hidden, Join(nil, defaults()), map[string]string{legacyBound: forever}},
		"the ledger has forgotten it": {hidden, Join(nil, defaults()), nil},
	} {
		for _, failedOver := range []bool{false, true} {
			require.Equal(t, []string{legacyBound}, Facts{
				Source:      kafka3(nil, forever),
				Destination: here,
				FailedOver:  failedOver,
			}.Plan().Drop, name)
		}
	}
}

func TestOnlyWhatTheRecordsNeedIsNotOptional(t *testing.T) {
	own := map[string]string{"retention.ms": "5", "retention.bytes": "5", "max.message.bytes": "5", "cleanup.policy": "compact"}
	f := Facts{
		Source:      Join(own, nil),
		Destination: Destination{Set: map[string]string{"segment.jitter.ms": "5", "compression.type": "producer"}},
	}
	require.ElementsMatch(t, []string{"retention.ms", "retention.bytes", "segment.jitter.ms", minInSync}, f.Optional())
	f.Rules.Fills = true
	require.ElementsMatch(t, []string{"segment.jitter.ms", minInSync},
		f.Optional(), "a fill changes retention only together with the policy")
}
