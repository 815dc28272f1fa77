// Package seatnote keeps in a cluster's ledger which members of its groups are seats, and for whom.
//
// Each attempt has notes of its own, so that whoever cleans up after one can't hit the next, however late that write lands.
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
	// GroupNote holds the seats of one group, until none of them is a member any more. Its subject has a digest of the group's name.
	GroupNote = ledger.Declare[Group]("seats.*", ledger.PerTask, "9952a59d").Loose()
	// VacantNote holds an attempt whose seats no client has taken.
	VacantNote = ledger.Declare[Attempt]("seats-vacant", ledger.PerTask, "9952a59d")
	// DoubtNote holds an attempt in which a seat has committed a copied offset without an answer.
	DoubtNote = ledger.Declare[Attempt]("seats-doubt", ledger.PerTask, "9952a59d")
	// SkippingNote holds the running groups of the source that own a partition without an offset.
	SkippingNote = ledger.Declare[[]string]("groups-skipping", ledger.PerMirror, "9952a59d")
)

// Attempt names one attempt of a switch.
type Attempt struct {
	Mirror string `json:"mirror"`
	Number int64  `json:"attempt"`
}

// ID is that of all the attempt's notes. They therefore share a ledger partition, and are read in their order.
func (a Attempt) ID() string { return a.Mirror + "/" + strconv.FormatInt(a.Number, 10) }

// Group is written without seats before the first one joins, so that those of a dead instance can be found.
type Group struct {
	Attempt
	Name string    `json:"group"`
	At   time.Time `json:"at"`
	seats.Chart
	// Sealed says that the seats were made after the last offsets had been copied, so that only their clients may commit.
	Sealed bool `json:"sealed,omitempty"`
}

// Of returns the subject of a group's notes.
func Of(group string) ledger.Subject[Group] { return GroupNote.With(digest(group)) }

// digest stands for a group in a note's key, because its name may be of any length.
func digest(group string) string {
	sum := sha256.Sum256([]byte(group))
	return hex.EncodeToString(sum[:16])
}

// Note makes the note.
func (g Group) Note() *ledger.Note { return Of(g.Name).New(g.ID(), g) }

// Book reads a cluster's notes. It takes no lock. Its zero value has none.
type Book struct{ View *ledger.View }

// Any reports whether some group has a note.
func (b Book) Any() bool { return b.View != nil && GroupNote.Any(b.View) }

// Group returns a group's note, or nil. An attempt removes those of earlier ones, so there are two only after a late write.
func (b Book) Group(name string) (newest *Group) {
	if !b.Any() {
		return nil
	}
	subject := Of(name)
	for _, n := range subject.All(b.View) {
		switch g, _ := subject.Shared(b.View, n.ID); { // without it, the coordinator refuses the members, and they join again
		case g == nil:
		case newest == nil, g.Mirror == newest.Mirror && g.Number > newest.Number, g.Mirror != newest.Mirror && g.At.After(newest.At):
			newest = g
		}
	}
	return newest
}

// Chart returns a group's seats, or nil. Nobody may change them.
func (b Book) Chart(group string) *seats.Chart {
	if g := b.Group(group); g != nil {
		return &g.Chart
	}
	return nil
}

// Vacant reports whether all members of a group are seats that no client has taken.
func (b Book) Vacant(group string) bool {
	g := b.Group(group)
	return g != nil && b.Untaken(g.Attempt)
}

// Untaken reports whether an attempt has made seats, and no clients have come since.
func (b Book) Untaken(a Attempt) bool {
	return VacantNote.Find(b.View, a.ID()) != nil && !b.View.ClientLocation(a.Mirror).OnThisCluster
}

// Committer returns the seat as which the source's offsets may be committed now, and its attempt. Brokers refuse a commit
// without a member while a group has any. An attempt is one try of a switch, and last says that it waits for this commit's response.
//
// The client will commit as the same seat, so the coordinator can't refuse a copied offset that comes late and overwrites the client's
// (W43). Once the switch is FENCED, the clients may move before this instance reads that in the ledger.
func (b Book) Committer(group string, last bool) (seat seats.Name, of Attempt, ok bool) {
	g := b.Group(group)
	if g == nil || g.Sealed || len(g.Seats) == 0 {
		return seat, of, false
	}
	st := b.View.ClientLocation(g.Mirror)
	switch {
	case st.Attempt != g.Number:
		// The attempt that made the seats is not the current one, so clients may be using them by now.
	case st.Step() == epoch.SwitchArmed:
		ok = true // No client has moved yet.
	case st.Step() == epoch.SwitchFenced:
		ok = last // A commit that the attempt doesn't wait for could land after the client's own (W43).
	}
	return seats.Name{ID: g.Seats[0].ID, Generation: g.Generation}, g.Attempt, ok
}
