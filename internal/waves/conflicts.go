package waves

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// Estate describes the mirrors of one source, and their clients.
type Estate struct {
	Uses   []Use
	Topics map[string]string // the mirror of each topic
	Moved  map[string]bool   // for each mirror, whether its clients are on the destination
	// MirrorOf returns the mirror with which a client moves.
	MirrorOf func(clients.Client) string
	// Named returns the wave that names a group, or "". It may be nil.
	Named func(group string) string
}

// Conflict is a use that a switch would break.
type Conflict struct {
	Use
	Mirror string // the client's
	// Other is the mirror of the topic, the wave that names the group, or the mirror of With. That is a client that shares the
	// group or the transactional id.
	Other string
	With  clients.Client
}

// Conflicts returns what would break if a mirror's clients were on the other cluster, in the order of Uses. It leaves out
// what is broken between other mirrors already.
func (e *Estate) Conflicts(mirror string) (found []Conflict) {
	moved := func(m string) bool { return e.Moved[m] != (m == mirror) }
	own := map[Fact]Use{}
	for _, u := range e.Uses {
		if f := u.fact(); !u.Kind.OfTopic() && e.MirrorOf(u.Client) == mirror && !own[f].Last.After(u.Last) {
			own[f] = u
		}
	}
	for _, u := range e.Uses {
		c := Conflict{Use: u, Mirror: e.MirrorOf(u.Client)}
		if u.Kind.OfTopic() {
			c.Other = e.Topics[u.Name]
		} else if wave := e.named(u.Name); u.Kind == Joins && wave != "" {
			c.Other = wave
		} else if with, shared := own[u.fact()]; shared {
			c.Other = mirror
			c.With = with.Client
			if with.Last.Before(u.Last) {
				c.Last = with.Last
			}
		}
		_, here := e.Moved[c.Mirror]
		switch {
		case !here, c.Other == "", c.Mirror != mirror && c.Other != mirror, moved(c.Mirror) == moved(c.Other):
		case u.Kind.Reading() && moved(c.Mirror):
		default:
			found = append(found, c)
		}
	}
	return found
}

// users sorts the names of one kind: own are those that a mirror's clients use, and others those that anybody else does.
func (e *Estate) users(mirror string, kind Kind) (own, others map[string]bool) {
	own = map[string]bool{}
	others = map[string]bool{}
	for _, u := range e.Uses {
		m := e.MirrorOf(u.Client)
		switch _, here := e.Moved[m]; {
		case u.Kind != kind || !here:
		case m == mirror:
			own[u.Name] = true
		default:
			others[u.Name] = true
		}
	}
	return own, others
}

func (e *Estate) named(group string) string {
	if e.Named == nil {
		return ""
	}
	return e.Named(group)
}

// Groups returns the sorted groups that move with a mirror: those that it names, among the used and some listed ones, and those
// that no wave names and only its clients use.
func (e *Estate) Groups(mirror string, listed ...string) []string {
	own, others := e.users(mirror, Joins)
	for _, name := range slices.Concat(listed, slices.Collect(maps.Keys(own)), slices.Collect(maps.Keys(others))) {
		if wave := e.named(name); wave == mirror {
			own[name] = true
		} else if wave != "" || others[name] {
			delete(own, name)
		}
	}
	return slices.Sorted(maps.Keys(own))
}

// Bystanders returns the transactional ids that only the clients of other mirrors use.
func (e *Estate) Bystanders(mirror string) map[string]bool {
	own, others := e.users(mirror, Transacts)
	maps.DeleteFunc(others, func(name string, _ bool) bool { return own[name] })
	return others
}

// Staying reports whether a topic belongs to another mirror, whose clients are on the source.
func (e *Estate) Staying(mirror, topic string) bool {
	of := e.Topics[topic]
	return of != "" && of != mirror && !e.Moved[of]
}

// Inputs returns the staying topics that a mirror's clients read. A topic's value is true if one of them reads beyond the last
// stable offset.
func (e *Estate) Inputs(mirror string) map[string]bool {
	inputs := map[string]bool{}
	for _, u := range e.Uses {
		if u.Kind.Reading() && e.Staying(mirror, u.Name) && e.MirrorOf(u.Client) == mirror {
			inputs[u.Name] = inputs[u.Name] || u.Kind == Reads
		}
	}
	return inputs
}
