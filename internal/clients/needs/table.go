package needs

import (
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// MostRows bounds each kind in a table, and all refusals together. So many topics can't crowd out a login.
const MostRows = 2000

// Table collects the needs that one instance's fronts see. A need is something that a client relies on, such as a login or a
// timeout. A Table's zero value is ready, and it is safe for concurrent use. No method holds its lock for longer than a copy of
// the rows takes, so an event loop may call them.
type Table struct {
	mu      sync.Mutex
	rows    map[Key]*entry
	counts  map[Kind]int // by shelf
	missed  time.Time
	refused time.Time // of the newest refusal
	version Version
}

// Version counts a table's changes. A client that repeats itself makes none.
type Version struct {
	Any    int64
	Urgent int64 // those that other instances should hear of at once
}

type entry struct {
	Row
	open    int       // the connections that hold it
	counted time.Time // when Times last rose
}

// Held is the needs of one connection.
type Held map[*entry]struct{}

func (k Key) shelf() Kind {
	if k.Refusal != "" && !k.Tried { // anybody can cause these
		return ""
	}
	return k.Kind
}

// entry returns nil if a new key finds no room.
func (t *Table) entry(k Key, at time.Time) *entry {
	if e := t.rows[k]; e != nil {
		return e
	}
	if t.counts[k.shelf()] >= MostRows {
		if k.shelf() != "" && k.Kind != Unserved {
			t.missed = later(t.missed, at)
		}
		return nil
	}
	if t.rows == nil {
		t.rows = map[Key]*entry{}
		t.counts = map[Kind]int{}
	}
	t.rows[k] = &entry{Row: Row{Key: k}}
	t.counts[k.shelf()]++
	t.changed(!k.Kind.use() || k.Refusal != "")
	return t.rows[k]
}

// changed raises the version, so that the other instances get the table anew. With urgent, they should get it at once.
func (t *Table) changed(urgent bool) {
	t.version.Any++
	if urgent {
		t.version.Urgent++
	}
}

// Note takes what a cluster has answered to a client. held belongs to that connection, and may be nil.
func (t *Table) Note(k Key, c Sighting, held Held) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entry(k, c.At)
	if e == nil {
		return
	}

	// A client that merely repeats itself makes no change, or the table would be stored in the ledger again and again. stale
	// says that no client has relied on the need for a minute, and that no open connection does.
	stale := c.At.Sub(e.Last) > time.Minute && e.open == 0
	refusedSince := !t.refused.Before(e.shown()) // Some need has been refused since a request last showed this one.
	switch {
	case k.Tried:
		t.changed(true) // A front has tested a login at the other cluster, and a check may be waiting for the result.
	case k.Kind.login() && (stale || t.cameBack(e)):
		t.changed(true) // A login is back after a break or a switch, and the report of a switch waits to hear of it.
	case stale:
		t.changed(false) // The other instances would take the need for one that is no longer in use.
	case refusedSince || k.Refusal != "":
		t.changed(false) // This is a refusal, or an acceptance which may show that an earlier refusal is over.
	}

	if k.Refusal != "" {
		if stale {
			e.Times = 0
		}
		e.count(c.At)
		t.refused = c.At
	} else if _, has := held[e]; !has && held != nil && k.Kind.held() {
		held[e] = struct{}{}
		e.open++
		if e.open == 1 {
			t.changed(false)
		}
	}
	e.join(Row{Last: c.At, Clients: []Sighting{c}})
}

// closesApart is the least time between two closed connections that both count. A broker that dies closes all its connections at once.
const closesApart = 200 * time.Millisecond

func (e *entry) count(refused time.Time) {
	if e.Refusal == Closed && refused.Sub(e.counted) < closesApart {
		return
	}
	e.Times++
	e.counted = refused
}

// cameBack reports whether a need was last shown at the other cluster. The report of a switch waits to hear of such logins.
func (t *Table) cameBack(e *entry) bool {
	k := e.Key
	k.Side = k.Side.Other()
	other := t.rows[k]
	return other != nil && other.shown().After(e.shown())
}

// Release ends the needs of a connection.
func (t *Table) Release(held Held, at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range held {
		e.open--
		e.Last = at
		if e.open == 0 {
			t.changed(false)
		}
	}
	clear(held)
}

// Inherit takes over what an instance has seen that has ended.
func (t *Table) Inherit(s Seen) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.missed = later(t.missed, s.Missed)
	for _, r := range s.Rows {
		if e := t.entry(r.Key, r.Last); e != nil {
			e.join(r)
		}
	}
}

// Version tells whether a table has changed.
func (t *Table) Version() Version {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.version
}

// Seen returns the rows in no order.
func (t *Table) Seen(now time.Time) Seen {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := Seen{Rows: make([]Row, 0, len(t.rows)), Missed: t.missed}
	for _, e := range t.rows {
		e.Open = e.open > 0
		if e.Open {
			e.Last = now
		}
		s.Rows = append(s.Rows, e.Row)
	}
	return s
}

// Tend forgets what is too old, and the oldest rows of a crowded kind. It renews the lasting needs of clients that are connected.
func (t *Table) Tend(now time.Time, connected func(clients.Client) bool) {
	rows := t.Seen(now).Rows
	slices.SortFunc(rows, func(a, b Row) int { return b.Last.Compare(a.Last) })
	next := successorsIn(rows)
	counts := map[Kind]int{}
	// Other applications on a host may have the same default client id, so somebody must still transact or be in a group.
	goesOn := map[Kind]bool{}
	for _, r := range where(rows, func(r Row) bool { return now.Sub(r.Last) <= waves.Recent }) {
		if r.API == kmsg.EndTxn.Int16() {
			goesOn[TransactionTimeout] = true
		} else if r.Kind == Protocol {
			goesOn[SessionTimeout] = true
			goesOn[Assignor] = true
		}
	}
	var renewed, forgotten []Row
	for _, r := range rows {
		counts[r.shelf()]++

		// A client states its timeouts and its assignor only once, which makes them lasting needs. They would be forgotten
		// while it still relies on them. So they are renewed while it is connected, unless it has since stated another value
		// (replaced).
		stillHolds := goesOn[r.Kind] && r.Refusal == "" && !next.replaced(r)
		switch {
		case stillHolds && slices.ContainsFunc(r.Clients, func(c Sighting) bool { return connected(c.Client) }):
			renewed = append(renewed, r)
		case now.Sub(r.Last) > waves.Memory, counts[r.shelf()] > MostRows*3/4:
			forgotten = append(forgotten, r)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range renewed {
		if e := t.rows[r.Key]; e != nil {
			e.Last = now
		}
	}
	for _, r := range forgotten {
		if e := t.rows[r.Key]; e != nil && e.open == 0 && e.Last.Equal(r.Last) {
			delete(t.rows, r.Key)
			t.counts[r.shelf()]--
			if r.Refusal == "" && r.Kind.held() {
				t.missed = later(t.missed, r.Last)
			}
		}
	}
}
