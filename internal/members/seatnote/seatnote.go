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
	// VacantNote holds a switch attempt whose seats no client has taken over.
	VacantNote = ledger.Declare[Attempt]("seats-vacant", ledger.PerTask, "9952a59d")
	// UnconfirmedCommitNote holds a switch attempt in which the commit of a copied offset got no response. The commit carried a seat's
	// member id.
	UnconfirmedCommitNote = ledger.Declare[Attempt]("seats-doubt", ledger.PerTask, "9952a59d")
	// SkippingNote holds the source's running groups that own a partition without a committed offset.
	SkippingNote = ledger.Declare[[]string]("groups-skipping", ledger.PerMirror, "9952a59d")
)

// Attempt identifies one try at a switch, by the mirror's name and the number of the try. The ledger notes about seats contain it, to show
// which try created the seats.
type Attempt struct {
	Mirror string `json:"mirror"`
	Number int64  `json:"attempt"`
}

// ID returns the id under which all ledger notes of the attempt are stored. Because of the common id, the notes share a ledger partition,
// and are read in the order in which they were written.
func (a Attempt) ID() string { return a.Mirror + "/" + strconv.FormatInt(a.Number, 10) }

// Group is the ledger note that lists the seats created for one consumer group. The note is first stored empty, before any seat joins the
// group. So if the instance dies, another instance can still find the group and remove its seats.
type Group struct {
	Attempt
	Name string    `json:"group"`
	At   time.Time `json:"at"`
	seats.Mapping
	// Sealed means that the seats were created after the last offsets had been copied. Only the seats' clients may then commit, and the
	// mirror may not.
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

// Group returns the newest ledger note about a group's seats, or nil. Each switch attempt removes the notes of earlier attempts, so a group
// has two notes only after a delayed write.
func (b Reader) Group(name string) (newest *Group) {
	if !b.HasGroups() {
		return nil
	}
	subject := GroupSubject(name)
	for _, n := range subject.All(b.View) {
		switch g, _ := subject.Shared(b.View, n.ID); {
		// An unreadable note is skipped. The coordinator then refuses the members, and they join again.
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

// Committer returns the seat whose member id the mirror may now use to commit a group's copied offsets. It also returns the switch attempt
// that created the seat. A seat is needed because brokers refuse a commit without a member id while the group has members. awaited means
// that the switch waits for this commit's response.
//
// The client will later commit with the same member id. So the coordinator can't refuse a delayed commit that overwrites the client's
// offset (W43). Once the switch is FENCED, the clients may move before this instance learns of the move from the ledger.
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
