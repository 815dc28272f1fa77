package gates

import (
	"context"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/parity"
	"github.com/lockstep-kafka/lockstep/internal/ledger/confignote"
	"github.com/lockstep-kafka/lockstep/internal/needs"
)

func (s *survey) parity() parity.Clusters {
	return parity.Clusters{Config: s.Config, Login: s.Login, Source: s.Source, Destination: s.Destination, Notes: s.Ledger, MostGroups: groupsCompared, Renaming: s.Renaming}
}

// take adds a comparison's result. what ends the sentence "it is not known".
func (f *findings) take(what string, r parity.Result, err error) {
	f.well = r.Well
	for _, p := range r.Found {
		if p.Blocks {
			f.no(p.Cause, p.Remedy)
		} else {
			f.warn(p.Cause, p.Remedy)
		}
	}
	if err != nil {
		f.unknown(what, err, askCheck)
	}
}

func (s *survey) users(ctx context.Context, f *findings) {
	seen := needs.Logins(s.known)
	r, err := s.parity().Users(ctx, &s.offers, s.known)
	switch f.take("whether the destination has the source's users", r, err); {
	case len(s.offers.Source.Users)+len(seen) > 0 || err != nil || len(r.Found) > 0 || !s.known.Ways.Pass():
	case s.Config.Source.SASL.Mechanism != "" || len(s.known.Ways) > 0:
		f.warn("it is not known whether the destination accepts the clients' logins, because no front has seen one", "run the clients through the front before the switch")
	default:
		f.well += ", and lets Lockstep in without SASL"
	}
}

func (s *survey) groupConfigs(ctx context.Context, f *findings) {
	r, err := s.parity().GroupConfigs(ctx)
	f.take("whether the destination has the groups' configs", r, err)
}

func (s *survey) quotas(ctx context.Context, f *findings) {
	r, err := s.parity().Quotas(ctx)
	f.take("whether the destination has the source's quotas", r, err)
}

// tiering goes by the source's configs in the ledger, so it asks nothing unless a topic is tiered.
func (s *survey) tiering(ctx context.Context, f *findings) {
	const what = "whether tiered topics stay tiered"
	var tiered []string
	var unread error
	for _, p := range s.parts {
		if p.Partition != 0 {
			continue
		}
		if note, err := confignote.TopicNote.Shared(s.Ledger, p.Topic); err != nil {
			unread = err
		} else if note != nil && note.Tiered() {
			tiered = append(tiered, p.Topic)
		}
	}
	r, _, err := s.parity().Tiering(ctx, tiered)
	if f.take(what, r, err); unread != nil {
		f.unknown(what, unread, "ask an instance of the newest release")
	}
}
