package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Wave is the configuration of one wave: the clients, topics and groups of a mirror that are switched to the other cluster together,
// separately from the rest of the mirror.
type Wave struct {
	Name    string      `yaml:"name" doc:"Commands take it as a mirror's name, so it must differ from those of all mirrors and waves."`
	Clients WaveClients `yaml:"clients" doc:"The connections of the mirror's front that move with the wave. One match in any list is enough. This grants no rights."`
	Topics  []string    `yaml:"topics" doc:"RE2 expressions for those of the mirror's topics that these clients write."`
	Groups  []string    `yaml:"groups" doc:"RE2 expressions for groups that move with the wave even if no front has seen their members."`
}

// WaveClients is the part of a wave's configuration that selects the wave's client connections. It uses only what is known before the SASL
// login: the client id, the certificate's subject and the network address.
type WaveClients struct {
	IDs      []string `yaml:"ids" doc:"RE2 expressions for the first 128 bytes of client.id."`
	Subjects []string `yaml:"subjects" doc:"RE2 expressions for the subject of a certificate that the listener has verified, as in CN=billing,O=Example."`
	Networks []string `yaml:"networks" doc:"Addresses or networks, as in 10.1.0.0/16. Behind a load balancer this needs proxy_protocol."`
}

// MirrorName returns the name of m. If m represents a wave, it returns the name of the mirror that contains the wave.
func (m *Mirror) MirrorName() string { return cmp.Or(m.parentName, m.Name) }

// Selection compiles the expressions of the mirror's waves. The mirror's configuration must have been validated.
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
	return waves.Select(m.MirrorName(), all...)
}

// HasName reports whether name is the name of the mirror or of one of the mirror's waves.
func (m *Mirror) HasName(name string) bool {
	return name == m.MirrorName() || slices.ContainsFunc(m.Waves, func(w Wave) bool { return w.Name == name })
}

// MirrorsAndWaves returns each mirror, followed by one entry for each of the mirror's waves. A wave's entry is a copy of the mirror's
// entry, with the wave's name.
func (c *Config) MirrorsAndWaves() (all []Mirror) {
	for _, m := range c.Mirrors {
		all = append(all, m)
		for _, w := range m.Waves {
			part := m
			part.Name = w.Name
			part.parentName = m.Name
			if part.SourceAdmin.Address != "" {
				part.SourceAdmin.Mirror = w.Name
			}
			all = append(all, part)
		}
	}
	return all
}

// MirrorNamed returns the mirror or the wave with that name from [Config.MirrorsAndWaves], or nil.
func (c *Config) MirrorNamed(name string) *Mirror {
	all := c.MirrorsAndWaves()
	if i := slices.IndexFunc(all, func(m Mirror) bool { return m.Name == name }); i >= 0 {
		return &all[i]
	}
	return nil
}

func (c *Config) checkWaves(bad reportFunc) {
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

func (w *Wave) check(key string, bad reportFunc) {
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
