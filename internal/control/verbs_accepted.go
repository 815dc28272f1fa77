package control

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// AvailableVerbs returns which of pause, resume, failover and failback would be accepted for a whole mirror now, and would have an effect.
// It applies the same checks as a real request, and contacts no broker.
func (s *Service) AvailableVerbs(mirror string) []Verb {
	all := Selection{Mirror: mirror, All: true}
	found, err := s.find(all, true, nil)
	if err != nil {
		return []Verb{}
	}
	return slices.DeleteFunc([]Verb{Pause, Resume, Failover, Failback}, func(v Verb) bool {
		r := Request{Verb: v, Selection: all}
		concerned := r.withoutAlreadyMirroring(found)
		switch {
		case !slices.ContainsFunc(concerned, r.needsCommand):
			// The verb is not offered, because every partition has reached its goal or is on the way there.
			return true
		case v == Failback && s.failbackIsFutile(mirror, concerned):
			// The failback is not offered although it might be accepted, because it would not be carried out.
			return true
		}
		// A verb that would be refused is not offered.
		return s.checkAllowed(r, concerned) != nil
	})
}

// failbackIsFutile reports whether a failback can't be carried out, because the source doesn't respond, or because a detach has begun or
// finished for every topic.
func (s *Service) failbackIsFutile(mirror string, found []*ledger.Partition) bool {
	if s.o.SourceUnreachable != nil {
		if since, _ := s.o.SourceUnreachable(mirror); !since.IsZero() {
			return true
		}
	}
	return !slices.ContainsFunc(found, func(p *ledger.Partition) bool { return s.o.View.Detachment(p.Topic).Step == "" })
}
