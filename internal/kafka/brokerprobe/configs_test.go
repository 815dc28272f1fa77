package brokerprobe

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
)

func TestConfigs(t *testing.T) {
	type set = map[string]string
	for name, tc := range map[string]struct {
		refuses func(set) bool
		granted set
		refused []string
	}{
		"no policy":      {func(set) bool { return false }, set{"needed": "1", "a": "2", "b": "3", "c": "4"}, nil},
		"one is refused": {func(c set) bool { return c["b"] != "" }, set{"needed": "1", "a": "2", "c": "4"}, []string{"b"}},
		"one is demanded": {
			func(c set) bool { return c["b"] != "" || c["c"] == "" }, set{"needed": "1", "a": "2", "c": "4"}, []string{"b"},
		},
		"needed is denied": {func(c set) bool { return c["needed"] != "" }, nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			granted, refused, err := Configs(set{"needed": "1"}, set{"a": "2", "b": "3", "c": "4"}, func(c set) error {
				if tc.refuses(c) {
					return kerr.PolicyViolation
				}
				return nil
			})
			if tc.granted == nil {
				require.ErrorIs(t, err, kerr.PolicyViolation)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.granted, granted)
			require.Equal(t, tc.refused, refused)
		})
	}
}

// A broker that is away has refused nothing.
func TestConfigsKeepsOtherErrors(t *testing.T) {
	calls := 0
	_, _, err := Configs(nil, map[string]string{"a": "1"}, func(map[string]string) error {
		calls++
		if calls < 3 {
			return map[int]error{1: kerr.InvalidConfig}[calls]
		}
		return kerr.RequestTimedOut
	})
	require.ErrorIs(t, err, kerr.RequestTimedOut)
}
