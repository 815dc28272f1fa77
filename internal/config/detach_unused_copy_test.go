package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyTheCopyOfAMigrationIsUnused(t *testing.T) {
	for name, change := range map[string]func(*Config, *Mirror){
		"migration":   func(*Config, *Mirror) {},
		"no listener": func(c *Config, _ *Mirror) { c.Listeners = nil },
		"readers":     func(c *Config, _ *Mirror) { c.Listeners = append(c.Listeners, Listener{}) },
		"standby":     func(c *Config, _ *Mirror) { c.Clusters = []Cluster{{Name: "primary"}, {Name: "standby"}} },
		"zero loss":   func(_ *Config, m *Mirror) { m.ZeroLoss.Transactions = true },
	} {
		c := &Config{Listeners: []Listener{{FrontMirror: "m"}}}
		m := &Mirror{Name: "m", SameOffsets: SameOffsets{Enabled: true}}
		change(c, m)
		require.Equal(t, name == "migration", c.CopyIsUnused(m), name)
	}
}
