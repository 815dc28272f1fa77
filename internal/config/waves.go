package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Wave is a part of a mirror that is switched by itself.
type Wave struct {
	Name    string      `yaml:"name" doc:"Commands take it as a mirror's name, so it must differ from those of all mirrors and waves."`
	Clients WaveClients `yaml:"clients" doc:"The connections of the mirror's front that move with the wave. One match in any list is enough. This grants no rights."`
	Topics  []string    `yaml:"topics" doc:"RE2 expressions for those of the mirror's topics that these clients write."`
	Groups  []string    `yaml:"groups" doc:"RE2 expressions for groups that move with the wave even if no front has seen their members."`
}

// WaveClients selects connections by what is known before their login.
type WaveClients struct {
	IDs      []string `yaml:"ids" doc:"RE2 expressions for the first 128 bytes of client.id."`
	Subjects []string `yaml:"subjects" doc:"RE2 expressions for the subject of a certificate that the listener has verified, as in CN=billing,O=Example."`
	Networks []string `yaml:"networks" doc:"Addresses or networks, as in 10.1.0.0/16. Behind a load balancer this needs proxy_protocol."`
}

// Whole returns the name of the mirror that m is a wave of, or else its own.
func (m *Mirror) Whole() string { return cmp.Or(m.of, m.Name) }

// Selection returns the compiled waves of a mirror that has been checked.
func (m *Mirror) Selection() (*waves.Selection, error) {
	all := make([]waves.Wave, len(m.Waves))
	for i, w := range m.Waves {
		all[i] = waves.Wave{
			Name:     w.Name,
			Topics:   w.Topics,
			Groups:   w.Groups,
			IDs:      w.Clients.IDs,
			Subjects: w.Clients.Subjects,
			Networks: w.Clients.Networks,
		}
	}
	return waves.Select(m.Whole(), all...)
}

// Has reports whether a name is that of the whole mirror or of one of its waves.
func (m *Mirror) Has(name string) bool {
	return name == m.Whole() || slices.ContainsFunc(m.Waves, func(w Wave) bool { return w.Name == name })
}

// MirrorsAndWaves returns each mirror, followed by a copy for each of its waves that has the wave's name.
func (c *Config) MirrorsAndWaves() (all []Mirror) {
	for _, m := range c.Mirrors {
		all = append(all, m)
		for _, w := range m.Waves {
			part := m
			part.Name = w.Name
			part.of = m.Name
			if part.SourceAdmin.Address != "" {
				part.SourceAdmin.Mirror = w.Name
			}
			all = append(all, part)
		}
	}
	return all
}

// MirrorNamed returns an entry of [Config.MirrorsAndWaves], or nil.
func (c *Config) MirrorNamed(name string) *Mirror {
	all := c.MirrorsAndWaves()
	if i := slices.IndexFunc(all, func(m Mirror) bool { return m.Name == name }); i >= 0 {
		return &all[i]
	}
	return nil
}

func (c *Config) checkWaves(bad report) {
	taken := map[string]bool{}
	for i := range c.Mirrors {
		taken[c.Mirrors[i].Name] = true
	}
	for i := range c.Mirrors {
		for j, w := range c.Mirrors[i].Waves {
			key := fmt.Sprintf("mirrors[%d].waves[%d]", i, j)
			if taken[w.Name] {
				bad(key+".name", "%q stands twice: the names of all mirrors and waves must differ", w.Name)
			}
			taken[w.Name] = true
			w.check(key, bad)
		}
	}
}

func (w *Wave) check(key string, bad report) {
	if !mirrorName.MatchString(w.Name) {
		bad(key+".name", "%q: a name is letters, digits, dot, dash and underscore", w.Name)
	}
	if c := w.Clients; len(c.IDs)+len(c.Subjects)+len(c.Networks) == 0 {
		bad(key+".clients", "is missing: no client would move; give ids, subjects or networks")
	}
	for name, list := range map[string][]string{
		"topics":           w.Topics,
		"groups":           w.Groups,
		"clients.ids":      w.Clients.IDs,
		"clients.subjects": w.Clients.Subjects,
	} {
		for i, x := range list {
			if _, err := regexp.Compile(x); err != nil {
				bad(fmt.Sprintf("%s.%s[%d]", key, name, i), "%v", err)
			}
		}
	}
	for i, x := range w.Clients.Networks {
		if _, err := waves.ParseNetwork(x); err != nil {
			bad(fmt.Sprintf("%s.clients.networks[%d]", key, i), "%v", err)
		}
	}
}
