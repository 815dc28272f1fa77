package waves

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// Wave names a part of a mirror. All its lists but Networks hold RE2 expressions that match a whole name.
type Wave struct {
	Name                    string
	Topics, Groups          []string
	IDs, Subjects, Networks []string
}

// Selection says which wave of a mirror has a topic, a group or a client. The first that matches has it, and the mirror itself
// has the rest. It never changes, but for the topics that waves adopt.
type Selection struct {
	mirror, digest string
	waves          []compiled
	adopted        *Adoptions // it may be nil
}

// Adoptions has the wave of each topic that no wave names, and that one's client has created. Its zero value has none.
type Adoptions = atomic.Pointer[map[string]string]

// With returns a selection that also goes by adoptions.
func (s *Selection) With(a *Adoptions) *Selection { return &Selection{s.mirror, s.digest, s.waves, a} }

// Writes reports whether a wave names any topic. Otherwise its clients only read.
func (s *Selection) Writes(wave string) bool {
	return s.first(func(w compiled) bool { return w.name == wave && w.topics != nil }) != s.mirror
}

type compiled struct {
	name                          string
	topics, groups, ids, subjects *regexp.Regexp // nil matches nothing
	networks                      []netip.Prefix
}

// Select compiles a mirror's waves, of which there may be none.
func Select(mirror string, waves ...Wave) (*Selection, error) {
	s := &Selection{mirror: mirror}
	for _, w := range waves {
		c := compiled{name: w.Name}
		for into, list := range map[**regexp.Regexp][]string{
			&c.topics:   w.Topics,
			&c.groups:   w.Groups,
			&c.ids:      w.IDs,
			&c.subjects: w.Subjects,
		} {
			var err error
			if len(list) > 0 {
				*into, err = regexp.Compile(`\A(?s:(?:` + strings.Join(list, `)|(?:`) + `))\z`)
			}
			if err != nil {
				return nil, fmt.Errorf("wave %s: %w", w.Name, err)
			}
		}
		for _, text := range w.Networks {
			network, err := ParseNetwork(text)
			if err != nil {
				return nil, fmt.Errorf("wave %s: %w", w.Name, err)
			}
			c.networks = append(c.networks, network)
		}
		s.waves = append(s.waves, c)
	}
	if len(waves) > 0 {
		s.digest = fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", waves)))
	}
	return s, nil
}

// ParseNetwork reads an address with or without the length of its prefix.
func ParseNetwork(text string) (netip.Prefix, error) {
	if one, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(one, one.BitLen()), nil
	}
	network, err := netip.ParsePrefix(text)
	if err != nil {
		return network, fmt.Errorf("%q is no network: write one like 10.1.0.0/16, or a single address", text)
	}
	return network, nil
}

// Mirror returns the name of the mirror that the waves are cut out of.
func (s *Selection) Mirror() string { return s.mirror }

// Digest is equal for selections that are written alike, and empty for one without waves. s may be nil.
func (s *Selection) Digest() string {
	if s == nil {
		return ""
	}
	return s.digest
}

// Waves returns their names in order. s may be nil.
func (s *Selection) Waves() (names []string) {
	for i := 0; s != nil && i < len(s.waves); i++ {
		names = append(names, s.waves[i].name)
	}
	return names
}

// Has reports whether a name is that of the mirror or of one of its waves. s may be nil.
func (s *Selection) Has(name string) bool {
	return s != nil && (name == s.mirror || slices.Contains(s.Waves(), name))
}

func (s *Selection) first(has func(compiled) bool) string {
	if i := slices.IndexFunc(s.waves, has); i >= 0 {
		return s.waves[i].name
	}
	return s.mirror
}

func matches(re *regexp.Regexp, name string) bool { return re != nil && re.MatchString(name) }

// OfTopic returns the wave that names a topic or has adopted it, or else the mirror.
func (s *Selection) OfTopic(topic string) string {
	wave := s.first(func(w compiled) bool { return matches(w.topics, topic) })
	if wave != s.mirror || s.adopted == nil {
		return wave
	}
	if by := s.adopted.Load(); by != nil && (*by)[topic] != "" && s.Has((*by)[topic]) {
		return (*by)[topic]
	}
	return wave
}

// OfGroup returns the wave that names a group, or "". Any other group goes with its members.
func (s *Selection) OfGroup(group string) string {
	if wave := s.first(func(w compiled) bool { return matches(w.groups, group) }); wave != s.mirror {
		return wave
	}
	return ""
}

// OfClient returns the wave that names a client, or else the mirror.
func (s *Selection) OfClient(c clients.Client) string {
	host, _ := netip.ParseAddr(c.Host) // no network contains an address that is none
	return s.first(func(w compiled) bool {
		switch {
		case matches(w.ids, c.ID):
			return true
		case c.Subject != "" && matches(w.subjects, c.Subject):
			// A client without a certificate has no subject, and must not be taken by a pattern that matches the empty text.
			return true
		}
		return slices.ContainsFunc(w.networks, func(n netip.Prefix) bool { return n.Contains(host.WithZone("").Unmap()) })
	})
}

// Inherit returns the state with which a wave begins, and whether it has to be stored. own is what an earlier wave of its name has
// left. Its topics bring marks of the mirror's switch along, and its clients know the epochs that they were shown (W11).
func Inherit(own, mirror epoch.Switch) (_ epoch.Switch, differs bool) {
	next := mirror
	next.Seq = max(own.Seq, mirror.Seq)
	next.Attempt = max(own.Attempt, mirror.Attempt)
	next.Raise = max(own.Raise, mirror.Raise)
	if next == own {
		return own, false
	}
	next.Seq = max(next.Seq, own.Seq+1)
	return next, true
}
