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
	// MostUses bounds a table, because clients choose their ids and the names that they ask for.
	MostUses = 20_000
	// longestName is far above the length of any real group's name.
	longestName = 1024
)

// Table collects what one instance's fronts see. Its zero value is ready, and it is safe for concurrent use.
type Table struct {
	mu     sync.Mutex
	last   map[entry]time.Time
	missed time.Time // when a fact last found no room
}

type entry struct {
	clients.Client
	Fact
}

// Note records a fact: something that a client does, such as writing to a topic or joining a group. It never waits for long, so an event
// loop may call it.
func (t *Table) Note(c clients.Client, f Fact, at time.Time) {
	if len(f.Name) > longestName {
		// Clients choose the names, and could otherwise fill the instance's memory with long ones.
		return
	}
	if !f.ByID && !utf8.ValidString(f.Name) {
		// Names are stored in the ledger as JSON, which would alter invalid UTF-8. With ByID, Name holds the raw bytes of a topic id.
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	was, known := t.last[entry{c, f}]
	switch {
	case !known && len(t.last) >= MostUses:
		t.missed = at
	case t.last == nil:
		t.last = map[entry]time.Time{{c, f}: at}
	case at.After(was):
		t.last[entry{c, f}] = at
	}
}

// Clear forgets everything.
func (t *Table) Clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = nil
	t.missed = time.Time{}
}

// Uses returns the facts in no order, and when one was last missed. topic returns the name of a mirror topic, or "" for any
// other. Uses also makes room: it forgets what is too old, what is about other topics, and what a crowded table can spare.
func (t *Table) Uses(now time.Time, topic func(Fact) string) (uses []Use, missed time.Time) {
	t.mu.Lock()
	all := maps.Clone(t.last)
	t.mu.Unlock()
	names := make(map[entry]string, len(all))
	for e, at := range all {
		name := e.Name
		if e.Kind.OfTopic() {
			name = topic(e.Fact)
		}
		if now.Sub(at) < Memory && (name != "" || now.Sub(at) <= goneAfter) { // until then the mirror may just not know the topic yet
			names[e] = name
		}
	}
	forgot := thin(names, all, now)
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

// thin takes facts of clients that have gone out of a crowded table. The first to go are the transactional ids that a client has
// replaced, because some take a new one for each transaction. If that is not enough, the oldest quarter goes, and thin returns true.
func thin(kept map[entry]string, last map[entry]time.Time, now time.Time) (forgot bool) {
	const crowded = MostUses * 9 / 10
	if len(kept) <= crowded {
		return false
	}
	newest := map[clients.Client]time.Time{}
	for e := range kept {
		if e.Kind == Transacts && last[e].After(newest[e.Client]) {
			newest[e.Client] = last[e]
		}
	}
	maps.DeleteFunc(kept, func(e entry, _ string) bool { return e.Kind == Transacts && newest[e.Client].Sub(last[e]) > goneAfter })
	before := len(kept)
	if before <= crowded {
		return false
	}
	times := make([]time.Time, 0, before)
	for e := range kept {
		times = append(times, last[e])
	}
	slices.SortFunc(times, time.Time.Compare)
	maps.DeleteFunc(kept, func(e entry, _ string) bool { return !last[e].After(times[before/4]) && now.Sub(last[e]) >= goneAfter })
	return len(kept) < before
}
