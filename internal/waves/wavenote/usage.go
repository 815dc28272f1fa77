package wavenote

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

var (
	// usesNote holds what the clients of an instance's fronts write and read.
	usesNote = ledger.Declare[usesValue]("uses", ledger.PerInstance, "d50186c5").Loose()
	// newUsesNote holds an instance's last additions to its list of what a mirror's clients use. The instance writes it when the mirror's
	// switch reaches FENCED, with the topics, groups and transactional ids that it had not stored yet.
	//
	// The note's id is the mirror's name, so the note goes to the same ledger partition as the instance's acknowledgement of FENCED. Any
	// instance that has read that acknowledgement has therefore read the note too.
	newUsesNote = ledger.Declare[usesValue]("uses-new.*", ledger.PerInstance, "d50186c5").Loose()
)

// Usage lists which topics, groups and transactional ids the clients use, as observed by the fronts of one instance or of all instances. It
// also says since when the fronts have been observing, and whether observations were dropped. It is the input for checking and proposing
// waves.
type Usage struct {
	Since  time.Time // when the fronts began to observe their clients
	Missed time.Time // when a use was last left out for lack of room
	Uses   []waves.Use
}

// Add merges another instance's observations into s.
func (s *Usage) Add(o Usage) {
	// Since is when the fronts began to observe their clients. Keep the earliest time. Zero means that the time is not known.
	if s.Since.IsZero() || (!o.Since.IsZero() && o.Since.Before(s.Since)) {
		s.Since = o.Since
	}
	if o.Missed.After(s.Missed) {
		s.Missed = o.Missed
	}
	s.Uses = append(s.Uses, o.Uses...)
}

// usesValue is the JSON value of a ledger note in which an instance reports which topics, groups and transactional ids its clients use. The
// uses are grouped by client.
type usesValue struct {
	At      time.Time    `json:"at"`
	Since   time.Time    `json:"since,omitzero"`
	Missed  time.Time    `json:"missed,omitzero"`
	Clients []clientUses `json:"clients"`
}

// clientUses lists the topics, groups and transactional ids that one client uses, and how long ago each use was last observed. It is the
// JSON form in which an instance stores these observations in the ledger.
type clientUses struct {
	clients.Client
	// for each kind of use and each name, how many seconds before the note's At the use was last observed
	Ages map[waves.Kind]map[string]int64 `json:"ages"`
}

func (s *usesValue) usage() Usage {
	out := Usage{Since: s.Since, Missed: s.Missed}
	for _, c := range s.Clients {
		for kind, names := range c.Ages {
			for name, age := range names {
				out.Uses = append(out.Uses, waves.Use{
					Client: c.Client,
					Kind:   kind,
					Name:   name,
					Last:   s.At.Add(-time.Duration(age) * time.Second),
				})
			}
		}
	}
	return out
}

// buildNote encodes s as a ledger note. It drops the oldest observations until the note fits the ledger's size limit.
func buildNote(subject ledger.Subject[usesValue], id string, s Usage, now time.Time) *ledger.Note {
	uses := waves.Merge(s.Uses)
	slices.SortStableFunc(uses, func(a, b waves.Use) int { return b.Last.Compare(a.Last) })
	for {
		out := usesValue{At: now.UTC(), Since: s.Since.UTC(), Missed: s.Missed.UTC()}
		places := map[clients.Client]int{}
		for _, u := range uses {
			i, known := places[u.Client]
			if !known {
				i = len(out.Clients)
				places[u.Client] = len(out.Clients)
				out.Clients = append(out.Clients, clientUses{u.Client, map[waves.Kind]map[string]int64{}})
			}
			ages := out.Clients[i].Ages
			if ages[u.Kind] == nil {
				ages[u.Kind] = map[string]int64{}
			}
			ages[u.Kind][u.Name] = int64(now.Sub(u.Last) / time.Second)
		}
		n := subject.New(id, out)
		if len(n.Value) <= ledger.MaxNoteBytes {
			return n
		}
		keep := len(uses) * 3 / 4
		if uses[keep].Last.After(s.Missed) {
			s.Missed = uses[keep].Last
		}
		uses = uses[:keep]
	}
}

// Note returns the ledger note that lists all topics, groups and transactional ids that an instance's clients use.
func Note(instance string, s Usage, now time.Time) *ledger.Note {
	return buildNote(usesNote, instance, s, now)
}

// HasNote reports whether the ledger has an instance's [Note], from any of its processes.
func HasNote(v ledger.Notes, instance string) bool { return usesNote.Find(v, instance) != nil }

// Publisher keeps an instance's [Note] up to date, and takes over the notes of instances that have ended.
type Publisher = ledger.Publisher[usesValue]

// NewPublisher returns the Publisher of an instance's [Note]. It passes what ended processes have observed to inherit.
func NewPublisher(instance string, v *ledger.View, w *ledger.Writer, inherit func(Usage)) *Publisher {
	return ledger.NewPublisher(usesNote, ledger.PublisherOptions[usesValue]{
		ID:       instance,
		View:     v,
		Writer:   w,
		Pace:     ledger.Pace{Unchanged: waves.Renewal},
		Lifetime: 3 * waves.Renewal,
		Inherit: func(_ string, value *usesValue) {
			inherit(UsageNote{value: value}.Usage(time.Now()))
		},
	})
}

// NewUses returns a ledger note with the topics, groups and transactional ids that a mirror's clients have begun to use since the
// instance's last report. The instance writes this note before it acknowledges that the mirror's switch is FENCED. So once all instances
// have acknowledged, the switch knows everything that the clients use.
func NewUses(instance, mirror string, s Usage, now time.Time) *ledger.Note {
	return buildNote(newUsesNote.With(url.PathEscape(instance)), mirror, s, now)
}

// HasReported reports whether an instance has stored in the ledger, since it started, which topics and groups its clients use. An instance
// of an earlier release never does so.
func HasReported(v ledger.Notes, i *ledger.Instance) bool {
	s, _ := usesNote.Shared(v, i.ID) // An unreadable note counts as missing.
	return s != nil && !s.At.Before(i.Started)
}

// UsageNote is one instance's report of which topics and groups its clients use, as read from the ledger. It is either the full report, or
// the increment that the instance wrote during a switch.
type UsageNote struct {
	*ledger.Note
	Instance string

	value *usesValue // nil if the note is unreadable
}

// Usage returns the observations in the note. If the note is unreadable, Usage only sets Missed to now, so that the checks treat the
// observations as incomplete.
func (s UsageNote) Usage(now time.Time) Usage {
	if s.value == nil {
		return Usage{Missed: now}
	}
	return s.value.usage()
}

// All returns all instances' ledger notes about what clients use: the full reports, and the increments.
func All(v *ledger.View) (all []UsageNote) {
	for _, n := range usesNote.All(v) {
		all = appendUsageNote(all, v, usesNote, n, n.ID)
	}
	return append(all, Increments(v)...)
}

// Increments returns the ledger notes that instances have written with [NewUses].
func Increments(v *ledger.View) (all []UsageNote) {
	for _, n := range newUsesNote.All(v) {
		escaped := strings.TrimPrefix(n.Subject, newUsesNote.With("").Name())
		instance, _ := url.PathUnescape(escaped) // A malformed name becomes "", which matches no instance.
		all = appendUsageNote(all, v, newUsesNote.With(escaped), n, instance)
	}
	return all
}

// appendUsageNote decodes n and appends it, unless it has just been deleted.
func appendUsageNote(all []UsageNote, v *ledger.View, s ledger.Subject[usesValue], n *ledger.Note, instance string) []UsageNote {
	value, err := s.Shared(v, n.ID)
	if value == nil && err == nil {
		return all
	}
	return append(all, UsageNote{Note: n, Instance: instance, value: value})
}
