package control

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Offers returns which of pause, resume, stop and start would be accepted for a whole mirror now, and would get
// somewhere. It goes by the rules that refuse a verb, and asks no broker.
func (s *Service) Offers(mirror string) []Verb {
	all := Selection{Mirror: mirror, All: true}
	found, err := s.find(all, true, nil)
	if err != nil {
		return []Verb{}
	}
	return slices.DeleteFunc([]Verb{Pause, Resume, Stop, Start}, func(v Verb) bool {
		r := Request{Verb: v, Selection: all}
		concerned := r.concerned(found)
		switch {
		case !slices.ContainsFunc(concerned, r.needed):
			// No partition needs a command, so the verb would change nothing.
			return true
		case v == Start && s.startIsFutile(mirror, concerned):
			// The start might be accepted, but the source is away or all topics are detached.
			return true
		}
		// A verb that would be refused is not offered.
		return s.allowed(r, concerned) != nil
	})
}

// startIsFutile reports whether the owners would not carry a start out.
func (s *Service) startIsFutile(mirror string, found []*ledger.Partition) bool {
	if s.o.SourceAway != nil {
		if since, _ := s.o.SourceAway(mirror); !since.IsZero() {
			return true
		}
	}
	return !slices.ContainsFunc(found, func(p *ledger.Partition) bool { return s.o.View.Detachment(p.Topic).Step == "" })
}
