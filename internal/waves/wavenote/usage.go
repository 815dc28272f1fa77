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
	usesNote = ledger.Declare[stored]("uses", ledger.PerInstance, "d50186c5").Loose()
	// newsNote holds what an instance had yet to note of a mirror's clients at their fence. Its id is the mirror, so whoever has
	// read the instance's acknowledgement has read it too.
	newsNote = ledger.Declare[stored]("uses-new.*", ledger.PerInstance, "d50186c5").Loose()
)

// Seen is what one instance, or all together, know of their clients.
type Seen struct {
	Since  time.Time // when the watch began
	Missed time.Time // when a use was last left out for lack of room
	Uses   []waves.Use
}

// Add takes in what another has seen.
func (s *Seen) Add(o Seen) {
	// Since is when fronts began to watch their clients. The earliest time counts, and zero means that none is known.
	if s.Since.IsZero() || (!o.Since.IsZero() && o.Since.Before(s.Since)) {
		s.Since = o.Since
	}
	if o.Missed.After(s.Missed) {
		s.Missed = o.Missed
	}
	s.Uses = append(s.Uses, o.Uses...)
}

type stored struct {
	At      time.Time      `json:"at"`
	Since   time.Time      `json:"since,omitzero"`
	Missed  time.Time      `json:"missed,omitzero"`
	Clients []storedClient `json:"clients"`
}

type storedClient struct {
	clients.Client
	Ages map[waves.Kind]map[string]int64 `json:"ages"` // in seconds before At, by name
}

func (s *stored) seen() Seen {
	out := Seen{Since: s.Since, Missed: s.Missed}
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

// note leaves out the oldest uses until the rest fits.
func note(subject ledger.Subject[stored], id string, s Seen, now time.Time) *ledger.Note {
	uses := waves.Merge(s.Uses)
	slices.SortStableFunc(uses, func(a, b waves.Use) int { return b.Last.Compare(a.Last) })
	for {
		out := stored{At: now.UTC(), Since: s.Since.UTC(), Missed: s.Missed.UTC()}
		places := map[clients.Client]int{}
		for _, u := range uses {
			i, known := places[u.Client]
			if !known {
				i = len(out.Clients)
				places[u.Client] = len(out.Clients)
				out.Clients = append(out.Clients, storedClient{u.Client, map[waves.Kind]map[string]int64{}})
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

// Note returns the note of all that an instance has seen.
func Note(instance string, s Seen, now time.Time) *ledger.Note {
	return note(usesNote, instance, s, now)
}

// News returns the note that an instance writes before it acknowledges a mirror's fence.
func News(instance, mirror string, s Seen, now time.Time) *ledger.Note {
	return note(newsNote.With(url.PathEscape(instance)), mirror, s, now)
}

// Watches reports whether an instance has noted what it sees since its start. One of an earlier release never does.
func Watches(v ledger.Notes, i *ledger.Instance) bool {
	s, _ := usesNote.Shared(v, i.ID) // one that can't be read tells nothing
	return s != nil && !s.At.Before(i.Started)
}

// Stored is one note.
type Stored struct {
	*ledger.Note
	Instance string
	News     bool

	value *stored // nil if it can't be read
}

// Seen returns what the note says. One that can't be read may say anything, and so counts as a miss.
func (s Stored) Seen(now time.Time) Seen {
	if s.value == nil {
		return Seen{Missed: now}
	}
	return s.value.seen()
}

// All returns the notes of all instances, in no order.
func All(v *ledger.View) (all []Stored) {
	for n := range v.EachNote {
		s := Stored{Note: n, Instance: n.ID}
		subject := usesNote
		if escaped, ok := strings.CutPrefix(n.Subject, newsNote.With("").Name()); ok {
			s.Instance, _ = url.PathUnescape(escaped) // a broken name is no instance's
			s.News = true
			subject = newsNote.With(escaped)
		} else if n.Subject != usesNote.Name() {
			continue
		}
		var err error
		s.value, err = subject.Shared(v, n.ID)
		if s.value != nil || err != nil {
			all = append(all, s)
		}
	}
	return all
}
