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

// Wave is the definition of a wave: its name, and the patterns that select its topics, groups and clients from a mirror. All lists except
// Networks hold RE2 expressions that must match a whole name.
type Wave struct {
	Name                    string
	Topics, Groups          []string
	IDs, Subjects, Networks []string
}

// Selection assigns each topic, group and client of a mirror to one of the mirror's waves. The first wave whose patterns match wins, and
// whatever matches no wave belongs to the mirror itself. A Selection is immutable, except that waves can gain the topics that their clients
// create ([Adoptions]).
type Selection struct {
	mirror, digest string
	waves          []compiledWave
	adopted        *Adoptions // may be nil
}

// Adoptions maps new topics to waves. If a wave's client creates a topic that matches no wave's patterns, the wave adopts the topic, so
// that the topic moves with its creator. The map is replaced atomically. The zero value has no topics.
type Adoptions = atomic.Pointer[map[string]string]

// With returns a copy of the selection that also consults the map in adoptions. If a topic matches no wave's patterns, that map can assign
// the topic to the wave whose client created it.
func (s *Selection) With(adoptions *Adoptions) *Selection {
	return &Selection{s.mirror, s.digest, s.waves, adoptions}
}

// Writes reports whether a wave's clients are expected to write. A wave's topic patterns name the topics that its clients write, so a wave
// without topic patterns only reads.
func (s *Selection) Writes(wave string) bool {
	return s.firstMatch(func(w compiledWave) bool { return w.name == wave && w.topics != nil }) != s.mirror
}

// compiledWave is a wave's definition with its regular expressions and networks parsed, ready for matching topics, groups and clients.
type compiledWave struct {
	name                          string
	topics, groups, ids, subjects *regexp.Regexp // nil matches nothing
	networks                      []netip.Prefix
}

// Select compiles the definitions of a mirror's waves into a Selection. waves may be empty.
func Select(mirror string, waves ...Wave) (*Selection, error) {
	s := &Selection{mirror: mirror}
	for _, w := range waves {
		c := compiledWave{name: w.Name}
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

// ParseNetwork parses a network in CIDR notation, or a single IP address.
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

// Mirror returns the name of the mirror that the waves are part of.
func (s *Selection) Mirror() string { return s.mirror }

// Digest returns a hash of the waves' definitions, or "" if there are no waves. s may be nil.
func (s *Selection) Digest() string {
	if s == nil {
		return ""
	}
	return s.digest
}

// Waves returns the names of the waves, in the order of their definitions. s may be nil.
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

func (s *Selection) firstMatch(has func(compiledWave) bool) string {
	if i := slices.IndexFunc(s.waves, has); i >= 0 {
		return s.waves[i].name
	}
	return s.mirror
}

func matches(re *regexp.Regexp, name string) bool { return re != nil && re.MatchString(name) }

// OfTopic returns the name of the wave that a topic belongs to. That is the wave whose patterns match the topic, or else the wave whose
// client has created it. If the topic belongs to no wave, OfTopic returns the mirror's name.
func (s *Selection) OfTopic(topic string) string {
	wave := s.firstMatch(func(w compiledWave) bool { return matches(w.topics, topic) })
	if wave != s.mirror || s.adopted == nil {
		return wave
	}
	if by := s.adopted.Load(); by != nil && (*by)[topic] != "" && s.Has((*by)[topic]) {
		return (*by)[topic]
	}
	return wave
}

// OfGroup returns the wave whose patterns match a group, or "" if there is none. In that case, [Topology.Groups] decides from the group's
// members when the group moves.
func (s *Selection) OfGroup(group string) string {
	if wave := s.firstMatch(func(w compiledWave) bool { return matches(w.groups, group) }); wave != s.mirror {
		return wave
	}
	return ""
}

// OfClient returns the wave whose patterns or networks match a client, or else the mirror.
func (s *Selection) OfClient(c clients.Client) string {
	host, _ := netip.ParseAddr(c.Host) // An invalid address matches no network.
	return s.firstMatch(func(w compiledWave) bool {
		switch {
		case matches(w.ids, c.ID):
			return true
		case c.Subject != "" && matches(w.subjects, c.Subject):
			// A client without a certificate has an empty subject. Such a client must not be selected by a pattern that matches the empty
			// string.
			return true
		}
		return slices.ContainsFunc(w.networks, func(n netip.Prefix) bool { return n.Contains(host.WithZone("").Unmap()) })
	})
}

// Inherit returns the switch state with which a new wave begins. The first argument is the state that an earlier wave of the same name has
// left behind. differs is true if the result differs from that state, and so must be stored.
//
// The result is based on the switch state of the wave's mirror, because the wave takes over topics and clients from the mirror. The topics'
// ledger entries contain sequence numbers (Seq) from the mirror's state, so the wave must continue that numbering. And the clients remember
// the leader epochs that the mirror's front has shown them (W11).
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
