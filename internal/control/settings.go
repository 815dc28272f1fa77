package control

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit/ratenote"
)

// SettingsRequest is an operator's request to change a mirror's rate limit, its support for unclean leader elections, or both. The change
// takes effect on all instances at once, without a restart. If Topics is set, the setting for unclean leader elections applies only to
// these topics.
type SettingsRequest struct {
	Mirror string   `json:"mirror"`
	Topics []string `json:"topics,omitempty"`
	// UncleanLeaderElection is "true", "false" or "config". With "config", a mirror uses the value in the configuration file again, and a
	// topic uses its mirror's value.
	UncleanLeaderElection string `json:"unclean_leader_election"`
	// MaxBytesPerSecond is a size, "0" for no limit, or "config".
	MaxBytesPerSecond string `json:"max_bytes_per_second,omitempty"`
	By                string `json:"by,omitempty"`
}

// Settings holds a mirror's current rate limit and its support for unclean leader elections. It is the response to a [SettingsRequest].
type Settings struct {
	Mirror                string `json:"mirror"`
	UncleanLeaderElection bool   `json:"unclean_leader_election"`
	// the topics that have their own setting for unclean leader elections
	Topics            map[string]bool `json:"topics,omitempty"`
	MaxBytesPerSecond int64           `json:"max_bytes_per_second,omitempty"` // 0 means no limit
}

// Set changes a mirror's settings and returns them.
func (s *Service) Set(ctx context.Context, r SettingsRequest) (*Settings, error) {
	if r.Mirror == "" {
		return nil, &Error{Kind: BadRequest, Cause: "no mirror is named", Remedy: "name it with --mirror"}
	}
	if err := s.awaitLedger(ctx); err != nil {
		return nil, err
	}
	if !s.mirrorExists(r.Mirror) {
		return nil, Error{
			Kind:  NotFound,
			Cause: fmt.Sprintf("there is no mirror %q", r.Mirror),
		}.Advise("%s shows the mirrors", problem.Run("list"))
	}
	if len(r.Topics) > maxTopics {
		return nil, &Error{Kind: BadRequest, Cause: "too many topics", Remedy: "switch the mirror as a whole"}
	}
	limit, err := r.limit()
	if err == nil && (r.UncleanLeaderElection != "" || r.MaxBytesPerSecond == "") {
		err = s.setUnclean(ctx, r)
	}
	if err != nil {
		return nil, err
	}
	if r.MaxBytesPerSecond != "" {
		if err := ratenote.Set(ctx, s.o.Writer, r.Mirror, limit); err != nil {
			return nil, ledgerNotWritten(err)
		}
	}
	out := &Settings{Mirror: r.Mirror, UncleanLeaderElection: s.o.UncleanElections(r.Mirror, "")}
	out.MaxBytesPerSecond = ratenote.Limit(s.o.View, r.Mirror, s.o.MaxBytesPerSecond(r.Mirror))
	if m := s.o.View.MirrorSettings(r.Mirror); m != nil {
		out.Topics = maps.Clone(m.TopicUncleanElections)
	}
	return out, nil
}

// limit returns the rate limit that the request sets, or nil if the request contains no number for it.
func (r SettingsRequest) limit() (*int64, error) {
	var size config.Bytes
	switch {
	case r.MaxBytesPerSecond != "" && len(r.Topics) > 0:
		return nil, &Error{Kind: BadRequest, Cause: "max_bytes_per_second applies to a whole mirror", Remedy: "leave out --topic"}
	case r.MaxBytesPerSecond == "" || r.MaxBytesPerSecond == "config":
		return nil, nil
	case size.Set(r.MaxBytesPerSecond) != nil:
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("max_bytes_per_second can't be %q", r.MaxBytesPerSecond),
			Remedy: "write a size such as 50MiB, 0 for no limit, or config",
		}
	}
	return new(int64(size)), nil
}

func (s *Service) setUnclean(ctx context.Context, r SettingsRequest) error {
	var on *bool
	switch r.UncleanLeaderElection {
	case "true", "false":
		v := r.UncleanLeaderElection == "true"
		on = &v
	case "config":
	default:
		return &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("unclean_leader_election can't be %q", r.UncleanLeaderElection),
			Remedy: "write true, false or config",
		}
	}
	return s.updateSettings(ctx, r.Mirror, r.By, func(m *ledger.MirrorSettings) {
		if len(r.Topics) == 0 {
			m.UncleanElections = on
			return
		}
		if m.TopicUncleanElections == nil {
			m.TopicUncleanElections = map[string]bool{}
		}
		for _, t := range r.Topics {
			if on == nil {
				delete(m.TopicUncleanElections, t)
			} else {
				m.TopicUncleanElections[t] = *on
			}
		}
	})
}

// differingInstances returns the other live instances that configure the mirror differently from this instance, each with the keys that
// differ.
func (s *Service) differingInstances(m Mirror) map[string][]string {
	out := map[string][]string{}
	all := s.o.View.Instances()
	ownSite := ""
	for _, i := range all {
		if i.ID == s.o.ID {
			ownSite, _ = i.Site()
		}
	}
	for _, i := range all {
		theirs, ok := i.Mirrors[m.Name]
		if !ok || i.ID == s.o.ID || !s.o.Now().Before(i.Lease) {
			continue
		}
		keys := differingKeys(m.Fingerprint, theirs)
		if otherSite, paired := i.Site(); paired && otherSite != ownSite { // each site may reach the brokers at other addresses
			keys = slices.DeleteFunc(keys, func(key string) bool { return key == "source.bootstrap" })
		}
		if len(keys) > 0 {
			out[i.ID] = keys
		}
	}
	return out
}

// ConfigDifferences compares this instance's configuration of each mirror with that of the other live instances. It returns the keys whose
// values differ, by mirror and instance.
func (s *Service) ConfigDifferences() map[string]map[string][]string {
	out := map[string]map[string][]string{}
	for _, m := range s.DeclaredMirrors() {
		if d := s.differingInstances(m); len(d) > 0 {
			out[m.Name] = d
		}
	}
	return out
}

func differingKeys(a, b map[string]string) []string {
	if maps.Equal(a, b) { // This shortcut matters, because each update of the status compares the settings of all waves.
		return nil
	}
	set := map[string]bool{}
	for k, v := range a {
		if b[k] != v {
			set[k] = true
		}
	}
	for k := range b {
		if _, ok := a[k]; !ok {
			set[k] = true
		}
	}
	return slices.Sorted(maps.Keys(set))
}
