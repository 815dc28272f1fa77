package gates

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// Parity compares what a mirror copies besides records and offsets, as `lockstep check` does. That takes package mirror, which
// the gates may not import. A role is "source" or "destination".
type Parity interface {
	Gains(ctx context.Context, topics []string) ([]problem.Problem, error)
	Offer(role string, meta kadm.Metadata, apis []*kmsg.ApiVersionsResponse) needs.Offer
	Users(ctx context.Context, into *needs.Offers, known needs.Case) (needs.Comparison, error)
	GroupConfigs(context.Context) (needs.Comparison, error)
	Quotas(context.Context) (needs.Comparison, error)
	Tiering(ctx context.Context, tiered []string) (_ needs.Comparison, local []string, _ error)
	// These are the remedies for rights that Lockstep's user lacks.
	GrantSettings(role string) string
	GrantGroups(role string, groups []string, operations ...string) string
}

// notKnown is warn with the Unknown of a [problem.Problem], which the first line of a yes names.
func (f *findings) notKnown(unknown, cause, remedy string) {
	f.warnings = append(f.warnings, problem.Problem{Unknown: unknown, Cause: cause, Remedy: remedy})
}

// take adds a comparison's result. what ends the sentence "it is not known".
func (f *findings) take(what string, r needs.Comparison, err error) {
	f.well = r.Well
	for _, p := range r.Found {
		if p.Blocks {
			f.no(p.Cause, p.Remedy)
		} else {
			f.notKnown(p.Unknown, p.Cause, p.Remedy)
		}
	}
	if err != nil {
		f.unknown(what, err, f.askCheck())
	}
}

func (s *survey) users(ctx context.Context, f *findings) {
	seen := needs.Logins(s.known)
	r, err := s.Parity.Users(ctx, &s.offers, s.known)
	f.take("whether the destination has the source's users", r, err)
	switch {
	case len(s.offers.Source.Users)+len(seen) > 0:
		// The source lists SCRAM users, or fronts have seen clients log in, so the comparison had something to go by.
	case err != nil || len(r.Found) > 0:
		// The comparison has failed or has found problems, and take has reported that.
	case !s.known.Ways.Pass():
		// Every listener swaps logins. The instances try those logins at the destination themselves, so no client needs to be seen.
	case s.Config.Source.SASL.Mechanism != "" || len(s.known.Ways) > 0:
		// Clients probably log in: Lockstep needs SASL at the source, or some listener swaps logins or has a port of its own (Ways).
		f.notKnown(needs.UnknownLogins,
			"it is not known whether the destination accepts the clients' logins, because no front has seen one",
			"run the clients through the front before the switch")
	default:
		f.well += ", and lets Lockstep in without SASL"
	}
}

func (s *survey) groupConfigs(ctx context.Context, f *findings) {
	r, err := s.Parity.GroupConfigs(ctx)
	f.take("whether the destination has the groups' configs", r, err)
}

func (s *survey) quotas(ctx context.Context, f *findings) {
	r, err := s.Parity.Quotas(ctx)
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
	r, _, err := s.Parity.Tiering(ctx, tiered)
	f.take(what, r, err)
	if unread != nil {
		f.unknown(what, unread, "ask an instance of the newest release")
	}
}
