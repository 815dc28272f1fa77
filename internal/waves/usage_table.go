package waves

import (
	"maps"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/lockstep-kafka/lockstep/internal/clients"
)

const (
	// MaxUses is the maximum number of entries in a [Table]. A limit is needed because clients can use any number of client ids and names.
	MaxUses = 20_000
	// maxNameLen is the length of the longest name that a [Table] stores. It is far above the length of any real group's name.
	maxNameLen = 1024
)

// Table collects the topics, groups and transactional ids that each client uses, as observed by one instance's fronts. With this data,
// Lockstep proposes waves, and checks that a switch separates no client from what it uses. The zero value is ready for use, and a Table is
// safe for concurrent use.
type Table struct {
	mu     sync.Mutex
	last   map[tableKey]time.Time
	missed time.Time // when a fact was last dropped for lack of room
}

// tableKey is a client together with one of its actions, such as writing to a topic. It is the key under which a [Table] stores when the
// action was last observed.
type tableKey struct {
	clients.Client
	Fact
}

// Note stores that a client has done something, such as writing to a topic or joining a group. Note never blocks for long, so an event loop
// may call it.
func (t *Table) Note(c clients.Client, f Fact, at time.Time) {
	if len(f.Name) > maxNameLen {
		// Clients choose the names, and could otherwise fill the instance's memory with long ones.
		return
	}
	if !f.ByID && !utf8.ValidString(f.Name) {
		// Names are stored in the ledger as JSON, which would alter invalid UTF-8. With ByID, Name holds the raw bytes of a topic id.
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	was, known := t.last[tableKey{c, f}]
	switch {
	case !known && len(t.last) >= MaxUses:
		t.missed = at
	case t.last == nil:
		t.last = map[tableKey]time.Time{{c, f}: at}
	case at.After(was):
		t.last[tableKey{c, f}] = at
	}
}

// Clear empties the table.
func (t *Table) Clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = nil
	t.missed = time.Time{}
}

// Uses returns the stored observations in no particular order, and the time when an observation was last dropped for lack of room. The
// callback topic must return the name of a mirrored topic, or "" for any other topic.
//
// Uses also cleans the table up. It removes old entries and entries about topics that are not mirrored. If the table is nearly full, it
// evicts further entries.
func (t *Table) Uses(now time.Time, topic func(Fact) string) (uses []Use, missed time.Time) {
	t.mu.Lock()
	all := maps.Clone(t.last)
	t.mu.Unlock()
	names := make(map[tableKey]string, len(all))
	for e, at := range all {
		name := e.Name
		if e.Kind.OfTopic() {
			name = topic(e.Fact)
		}
		if now.Sub(at) < Memory && (name != "" || now.Sub(at) <= inactiveAfter) {
			// A recent entry for an unknown topic is kept, because the mirror may not have discovered the topic yet.
			names[e] = name
		}
	}
	forgot := evict(names, all, now)
	for e, name := range names {
		if name != "" {
			uses = append(uses, Use{Client: e.Client, Kind: e.Kind, Name: name, Last: all[e]})
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for e, at := range all {
		if _, kept := names[e]; !kept && t.last[e].Equal(at) {
			delete(t.last, e)
		}
	}
	if forgot {
		t.missed = now
	}
	return uses, t.missed
}

// evict makes room in a [Table] that is nearly full. kept has the table's entries, and evict deletes from that map. It first deletes each
// client's old transactional ids, because some clients use a new id for each transaction. If that is not enough, it deletes up to a quarter
// of all entries, taking the oldest and sparing those in recent use. forgot is true if this second step deleted anything.
func evict(kept map[tableKey]string, last map[tableKey]time.Time, now time.Time) (forgot bool) {
	const nearlyFull = MaxUses * 9 / 10
	if len(kept) <= nearlyFull {
		return false
	}
	newest := map[clients.Client]time.Time{}
	for e := range kept {
		if e.Kind == Transacts && last[e].After(newest[e.Client]) {
			newest[e.Client] = last[e]
		}
	}
	maps.DeleteFunc(kept, func(e tableKey, _ string) bool {
		return e.Kind == Transacts && newest[e.Client].Sub(last[e]) > inactiveAfter
	})
	before := len(kept)
	if before <= nearlyFull {
		return false
	}
	times := make([]time.Time, 0, before)
	for e := range kept {
		times = append(times, last[e])
	}
	slices.SortFunc(times, time.Time.Compare)
	maps.DeleteFunc(kept, func(e tableKey, _ string) bool {
		return !last[e].After(times[before/4]) && now.Sub(last[e]) >= inactiveAfter
	})
	return len(kept) < before
}
