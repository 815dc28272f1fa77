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
			// The verb is not offered, because every partition has reached its goal or is on the way there.
			return true
		case v == Start && s.startIsFutile(mirror, concerned):
			// The start is not offered although it might be accepted, because it would not be carried out.
			return true
		}
		// A verb that would be refused is not offered.
		return s.allowed(r, concerned) != nil
	})
}

// startIsFutile reports whether a failback can't be carried out, because the source doesn't respond, or because a detach has begun or
// finished for every topic.
func (s *Service) startIsFutile(mirror string, found []*ledger.Partition) bool {
	if s.o.SourceAway != nil {
		if since, _ := s.o.SourceAway(mirror); !since.IsZero() {
			return true
		}
	}
	return !slices.ContainsFunc(found, func(p *ledger.Partition) bool { return s.o.View.Detachment(p.Topic).Step == "" })
}
