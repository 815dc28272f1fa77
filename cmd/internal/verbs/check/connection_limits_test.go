package check

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestConnectionLimitsAreComparedWithTheNeed(t *testing.T) {
	const perIP, overrides, unlimited = "max.connections.per.ip", "max.connections.per.ip.overrides", "2147483647"
	for _, c := range []struct {
		configs map[string]string
		want    string
	}{
		{map[string]string{perIP: unlimited, "max.connections": unlimited, overrides: ""}, ""},
		{map[string]string{perIP: unlimited, overrides: "rogue:0"}, ""},
		{map[string]string{perIP: "3000"}, "^ok max.connections.per.ip is 3000"},
		{map[string]string{perIP: "60"}, "^warn max.connections.per.ip is 60.* 12 connections.*Raise"},
		{map[string]string{perIP: "3000", "max.connections": "10"}, "^FAIL max.connections is 10"},
		{map[string]string{perIP: "10"}, "^FAIL "},
		{map[string]string{perIP: "10", overrides: "10.0.0.1:5000"}, "^warn "},
		{map[string]string{perIP: "0", overrides: "10.0.0.1:5000, ::1:40"}, `^warn .*overrides for "::1" is 40`},
	} {
		cluster := fakekafka.Start(t, kfake.NumBrokers(1), kfake.BrokerConfigs(c.configs))
		k := &checker{c: &config.Config{}}
		s := k.connect(t.Context(), "old", nil, fakekafka.Options(t, cluster.ListenAddrs()))
		k.results = nil
		k.checkConnectionLimits(t.Context(), s)
		s.cl.Close()
		if c.want == "" {
			require.Empty(t, k.results, c.configs)
			continue
		}
		require.Len(t, k.results, 1, c.configs)
		found := findingsOf(k.results)[0]
		require.Regexp(t, c.want, string(found.Level)+" "+found.Detail)
	}
}

func TestFurtherMirrorsAddToTheNeedForConnections(t *testing.T) {
	cluster := fakekafka.Start(t, kfake.NumBrokers(1), kfake.BrokerConfigs(map[string]string{"max.connections.per.ip": "110"}))
	k := &checker{c: &config.Config{Mirrors: make([]config.Mirror, 6)}}
	s := k.connect(t.Context(), "old", nil, fakekafka.Options(t, cluster.ListenAddrs()))
	defer s.cl.Close()
	k.results = nil
	k.checkConnectionLimits(t.Context(), s)
	found := findingsOf(k.results)[0]
	require.Regexp(t, "^warn .* 27 connections .* about 115 ", string(found.Level)+" "+found.Detail)
}
