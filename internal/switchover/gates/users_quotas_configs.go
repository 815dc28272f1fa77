package gates

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// Comparer compares the two clusters' users, rights, quotas and configs for the gates, as `lockstep check` does. It is an interface because
// the comparison needs package mirror, which the gates may not import. The parameter role is "source" or "destination".
type Comparer interface {
	Gains(ctx context.Context, topics []string) ([]problem.Problem, error)
	Offer(role string, meta kadm.Metadata, apis []*kmsg.ApiVersionsResponse) needs.Offer
	Users(ctx context.Context, into *needs.Offers, known needs.Input) (needs.Comparison, error)
	GroupConfigs(context.Context) (needs.Comparison, error)
	Quotas(context.Context) (needs.Comparison, error)
	Tiering(ctx context.Context, tiered []string) (_ needs.Comparison, local []string, _ error)
	// GrantSettings and GrantGroups return the remedies for rights that Lockstep's user is missing.
	GrantSettings(role string) string
	GrantGroups(role string, groups []string, operations ...string) string
}

// notKnown adds a warning that something could not be found out. If the switch is allowed, the first line of the check's result includes
// the text in the argument unknown.
func (f *findings) notKnown(unknown, cause, remedy string) {
	f.warnings = append(f.warnings, problem.Problem{Unknown: unknown, Cause: cause, Remedy: remedy})
}

// addComparison adds the result of a comparison of the clusters to the findings. If err is set, it also adds a warning that begins "it is
// not known" and continues with the first argument.
func (f *findings) addComparison(what string, r needs.Comparison, err error) {
	f.okText = r.OKText
	for _, p := range r.Found {
		if p.Blocks {
			f.refuse(p.Cause, p.Remedy)
		} else {
			f.notKnown(p.Unknown, p.Cause, p.Remedy)
		}
	}
	if err != nil {
		f.requestFailed(what, err, f.suggestCheck())
	}
}

func (s *checker) checkUsers(ctx context.Context, f *findings) {
	seen := needs.CurrentLogins(s.known)
	r, err := s.Comparer.Users(ctx, &s.offers, s.known)
	f.addComparison("whether the destination has the source's users", r, err)
	switch {
	case len(s.offers.Source.Users)+len(seen) > 0:
		// The source lists SCRAM users, or fronts have seen clients log in, so there were users to compare.
	case err != nil || len(r.Found) > 0:
		// The comparison has failed or has found problems, and addComparison has reported that.
	case !s.known.Routes.Pass():
		// Every listener swaps logins. The instances test those logins at the destination themselves, so it doesn't matter that no client
		// was seen.
	case s.Config.Source.SASL.Mechanism != "" || len(s.known.Routes) > 0:
		// Clients probably log in. Either Lockstep itself needs SASL at the source, or some listener is configured for clients' logins: it
		// swaps them, or connects to another broker port than Lockstep does.
		f.notKnown(needs.UnknownLogins,
			"it is not known whether the destination accepts the clients' logins, because no front has seen one",
			"run the clients through the front before the switch")
	default:
		f.okText += ", and lets Lockstep in without SASL"
	}
}

func (s *checker) checkGroupConfigs(ctx context.Context, f *findings) {
	r, err := s.Comparer.GroupConfigs(ctx)
	f.addComparison("whether the destination has the groups' configs", r, err)
}

func (s *checker) checkQuotas(ctx context.Context, f *findings) {
	r, err := s.Comparer.Quotas(ctx)
	f.addComparison("whether the destination has the source's quotas", r, err)
}

// checkTiering checks whether tiered topics stay tiered on the destination. It reads the source's topic configs from the ledger, so it
// sends no request unless a topic is tiered.
func (s *checker) checkTiering(ctx context.Context, f *findings) {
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
	r, _, err := s.Comparer.Tiering(ctx, tiered)
	f.addComparison(what, r, err)
	if unread != nil {
		f.requestFailed(what, unread, "ask an instance of the newest release")
	}
}
