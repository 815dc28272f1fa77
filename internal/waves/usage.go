package waves

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// Kind says what a client does with a name.
type Kind uint8

// These are the kinds. The first three name a topic.
const (
	Writes Kind = iota
	Reads       // also beyond the last stable offset
	ReadsCommitted
	Joins     // it is a member of the group, or commits for it
	Transacts // it uses the transactional id
	kinds
)

func kindNames() [kinds]string {
	return [kinds]string{"writes", "reads", "reads_committed", "group", "transactional_id"}
}

// MarshalText returns the kind's name in the ledger.
func (k Kind) MarshalText() ([]byte, error) { return []byte(kindNames()[k]), nil }

// UnmarshalText is the inverse of MarshalText.
func (k *Kind) UnmarshalText(text []byte) error {
	names := kindNames()
	i := slices.Index(names[:], string(text))
	if i < 0 {
		return fmt.Errorf("%.40q is no use of a name", text)
	}
	*k = Kind(i)
	return nil
}

// OfTopic reports whether the name is a topic's.
func (k Kind) OfTopic() bool { return k < Joins }

// Reading reports whether the client reads a topic.
func (k Kind) Reading() bool { return k == Reads || k == ReadsCommitted }

// Fact is one thing that a client does.
type Fact struct {
	Kind Kind
	ByID bool // Name holds the 16 bytes of a topic's id
	Name string
}

// Use is a fact about a client, and when it was last seen.
type Use struct {
	clients.Client
	Kind Kind
	Name string
	Last time.Time
}

const (
	// Renewal is how often a connection's facts are noted again, and how often an instance tells the others of that.
	Renewal = time.Minute
	// goneAfter is the age at which a use no longer belongs to a client that is at work.
	goneAfter = 3 * Renewal
	// Recent is how long a use forbids a switch. An older one is worth a warning, because the job may never run again.
	Recent = 25 * time.Hour
	// Memory is how long a use is kept. It covers monthly jobs.
	Memory = 35 * 24 * time.Hour
)

// Merge returns each fact of the lists once, with its newest time, sorted by client. It leaves out what a client did at one
// front before it was given the address of another, and the former users of a group or a transactional id.
func Merge(lists ...[]Use) []Use {
	type deed struct {
		Fact
		id string
	}
	deedOf := func(u Use) deed {
		if u.Kind.OfTopic() {
			return deed{u.fact(), u.ID}
		}
		return deed{Fact: u.fact()}
	}
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b Use) int {
		return cmp.Or(a.Compare(b.Client), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), b.Last.Compare(a.Last))
	})
	all = slices.CompactFunc(all, func(a, b Use) bool { return a.Client == b.Client && a.fact() == b.fact() })
	newest := map[deed]Use{}
	for _, u := range all {
		if d := deedOf(u); !newest[d].Last.After(u.Last) {
			newest[d] = u
		}
	}
	return slices.DeleteFunc(all, func(u Use) bool {
		n := newest[deedOf(u)]
		return (n.Front != u.Front || !u.Kind.OfTopic()) && n.Last.Sub(u.Last) > goneAfter
	})
}

func (u Use) fact() Fact { return Fact{Kind: u.Kind, Name: u.Name} }
