// Package seatnote stores in a cluster's ledger which members of the cluster's groups are seats, and which client each seat is for.
//
// Each attempt at a switch has its own ledger notes. So the clean-up after one attempt can't delete the notes of the next attempt, however
// long its write is delayed.
package seatnote

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

var (
	// GroupNote holds the seats of one group, until none of them is a member any more. The note's key contains a hash of the group's name.
	GroupNote = ledger.Declare[Group]("seats.*", ledger.PerTask, "9952a59d").Loose()
	// VacantNote holds a switch attempt whose seats no client has taken over. The attempt is identified by its mirror and its number. If
	// the attempt is given up, any instance can find it by this ledger entry, and remove its seats.
	VacantNote = ledger.Declare[Attempt]("seats-vacant", ledger.PerTask, "9952a59d")
	// UnconfirmedCommitNote holds a switch attempt in which the commit of a copied offset got no response. The mirror sent that commit with
	// a seat's member id, so the commit could still arrive and overwrite an offset of the client that takes the seat over. A switch that
	// finds this ledger entry therefore replaces its seats (W43).
	UnconfirmedCommitNote = ledger.Declare[Attempt]("seats-doubt", ledger.PerTask, "9952a59d")
	// SkippingNote holds the source's running groups that own a partition without a committed offset. Such a group may skip records after a
	// failover, because auto.offset.reset decides where it resumes. The list is stored in advance, so that `switch --lost` can warn of
	// these groups without querying the source.
	SkippingNote = ledger.Declare[[]string]("groups-skipping", ledger.PerMirror, "9952a59d")
)

// Attempt identifies one try at a switch, by the mirror's name and the number of the try. The ledger notes about seats contain it, to show
// which try created the seats.
type Attempt struct {
	Mirror string `json:"mirror"`
	Number int64  `json:"attempt"`
}

// ID returns the id under which the ledger stores all entries about this switch attempt's seats. Entries with the same id are in the same
// ledger partition, so they are read in the order in which they were written.
func (a Attempt) ID() string { return a.Mirror + "/" + strconv.FormatInt(a.Number, 10) }

// Group is the ledger note that lists the seats created for one consumer group. The note is first stored empty, before any seat joins the
// group. So if the instance dies, another instance can still find the group and remove its seats.
type Group struct {
	Attempt
	Name string    `json:"group"`
	At   time.Time `json:"at"`
	seats.Mapping
	// Sealed means that the seats were created after the switch had copied the group's offsets for the last time. The mirror must not
	// commit offsets with these seats' member ids, because a delayed commit could overwrite a client's own commit (W43).
	Sealed bool `json:"sealed,omitempty"`
}

// GroupSubject returns the subject (a part of the key) of the ledger notes about a group's seats.
func GroupSubject(group string) ledger.Subject[Group] { return GroupNote.With(digest(group)) }

// digest returns a hash of a group's name. A note's key contains the hash, because the name may be of any length.
func digest(group string) string {
	sum := sha256.Sum256([]byte(group))
	return hex.EncodeToString(sum[:16])
}

// Note returns g as a ledger note.
func (g Group) Note() *ledger.Note { return GroupSubject(g.Name).New(g.ID(), g) }

// Reader looks up seats and group timeouts in the instance's copy of one cluster's ledger. It takes no lock. The zero value behaves like an
// empty ledger.
type Reader struct{ View *ledger.View }

// HasGroups reports whether the ledger has a note about any group's seats.
func (b Reader) HasGroups() bool { return b.View != nil && GroupNote.Any(b.View) }

// Group returns the ledger entry that lists a group's seats, or nil. A group normally has only one such entry, because each switch attempt
// deletes those of earlier attempts. But an earlier attempt's write may reach the ledger late. Group then returns the newest entry.
func (b Reader) Group(name string) (newest *Group) {
	if !b.HasGroups() {
		return nil
	}
	subject := GroupSubject(name)
	for _, n := range subject.All(b.View) {
		switch g, _ := subject.Shared(b.View, n.ID); {
		// An unreadable entry is skipped. Without it, the proxy can't replace the consumers' old member ids with their seats' ids. The
		// coordinator then refuses these consumers, and they join again.
		case g == nil:
		case newest == nil, g.Mirror == newest.Mirror && g.Number > newest.Number, g.Mirror != newest.Mirror && g.At.After(newest.At):
			newest = g
		}
	}
	return newest
}

// Seats returns a group's seats, or nil. The caller must not change them.
func (b Reader) Seats(group string) *seats.Mapping {
	if g := b.Group(group); g != nil {
		return &g.Mapping
	}
	return nil
}

// Vacant reports whether all members of a group are seats that no client has taken over.
func (b Reader) Vacant(group string) bool {
	g := b.Group(group)
	return g != nil && b.HasVacantSeats(g.Attempt)
}

// HasVacantSeats reports whether a switch attempt has created seats, and no clients have moved to this cluster since.
func (b Reader) HasVacantSeats(a Attempt) bool {
	return VacantNote.Find(b.View, a.ID()) != nil && !b.View.ClientLocation(a.Mirror).OnThisCluster
}

// Committer returns the seat whose member id the mirror may use now to commit a group's copied offsets. It also returns the switch attempt
// that created the seat. The mirror needs a seat because brokers refuse a commit without a member id while the group has members.
//
// The client that takes the seat over commits with the same member id, so a delayed commit of the mirror could overwrite the client's
// offset (W43). Once the switch is FENCED, the clients may move at any time, even before this instance learns of it. So in that state, ok
// is true only if the switch waits for the response to the mirror's commit. The parameter awaited says whether it does.
func (b Reader) Committer(group string, awaited bool) (seat seats.Name, of Attempt, ok bool) {
	g := b.Group(group)
	if g == nil || g.Sealed || len(g.Seats) == 0 {
		return seat, of, false
	}
	st := b.View.ClientLocation(g.Mirror)
	switch {
	case st.Attempt != g.Number:
		// The switch attempt that created the seats is not the current attempt, so clients may be using the seats by now.
	case st.Step() == epoch.SwitchArmed:
		ok = true // No client has moved yet.
	case st.Step() == epoch.SwitchFenced:
		ok = awaited // A commit that the switch doesn't wait for could arrive after the client's own commit (W43).
	}
	return seats.Name{ID: g.Seats[0].ID, Generation: g.Generation}, g.Attempt, ok
}
