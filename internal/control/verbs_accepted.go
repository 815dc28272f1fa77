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
		return !slices.ContainsFunc(concerned, r.needed) || v == Start && s.startIsFutile(mirror, concerned) || s.allowed(r, concerned) != nil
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
