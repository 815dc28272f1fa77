package waves

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// Kind is the way in which a client uses a topic, a group or a transactional id, such as writing, reading or joining. Fronts track these
// uses to find out which clients must move together.
type Kind uint8

// These are the kinds of use. The first three are uses of a topic.
const (
	Writes Kind = iota
	Reads       // The client reads with read_uncommitted, and so beyond the last stable offset.
	ReadsCommitted
	Joins     // The client is a member of the group, or commits offsets for the group.
	Transacts // The client uses the transactional id.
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

// OfTopic reports whether k is a use of a topic.
func (k Kind) OfTopic() bool { return k < Joins }

// Reading reports whether the client reads a topic.
func (k Kind) Reading() bool { return k == Reads || k == ReadsCommitted }

// Fact is one action that a front has observed in a request, such as writing to topic T or joining group G. It doesn't say which client
// sent the request. Fronts collect facts to find out which clients must move together.
type Fact struct {
	Kind Kind
	ByID bool // Name holds the 16 bytes of a topic's id
	Name string
}

// Use says that a certain client writes or reads a topic, joins a group or uses a transactional id, and when a front last observed this.
// Uses determine which clients must move together, and in which order waves can be switched.
type Use struct {
	clients.Client
	Kind Kind
	Name string
	Last time.Time
}

const (
	// Renewal is how often a front stores again which topics and groups an open connection uses. It is also how often an instance writes
	// these refreshed observations to the ledger.
	Renewal = time.Minute
	// inactiveAfter is how long a client counts as running after a front last observed it using a topic, group or transactional id.
	inactiveAfter = 3 * Renewal
	// Recent is the age up to which an observation of a client can forbid a switch. A switch is forbidden if it would separate the client
	// from a topic, group or transactional id that the client has used within this time. An older observation causes only a warning,
	// because the client may never run again.
	Recent = 25 * time.Hour
	// Memory is how long an observation of a client is kept. The time is long enough for monthly jobs.
	Memory = 35 * 24 * time.Hour
)

// Merge combines lists of observations such as "client C writes topic T". The result has each observation once, with its latest time, and
// is sorted by client. Merge omits two kinds of outdated observations:
//
//   - what a client did at one front, before it was given the address of another front
//   - a client's use of a group or a transactional id, if other clients have since taken that group or id over
func Merge(lists ...[]Use) []Use {
	type useKey struct {
		Fact
		id string
	}
	keyOf := func(u Use) useKey {
		if u.Kind.OfTopic() {
			return useKey{u.fact(), u.ID}
		}
		return useKey{Fact: u.fact()}
	}
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b Use) int {
		return cmp.Or(a.Compare(b.Client), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), b.Last.Compare(a.Last))
	})
	all = slices.CompactFunc(all, func(a, b Use) bool { return a.Client == b.Client && a.fact() == b.fact() })
	newest := map[useKey]Use{}
	for _, u := range all {
		if d := keyOf(u); !newest[d].Last.After(u.Last) {
			newest[d] = u
		}
	}
	return slices.DeleteFunc(all, func(u Use) bool {
		n := newest[keyOf(u)]
		return (n.Front != u.Front || !u.Kind.OfTopic()) && n.Last.Sub(u.Last) > inactiveAfter
	})
}

func (u Use) fact() Fact { return Fact{Kind: u.Kind, Name: u.Name} }
