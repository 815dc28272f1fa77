package waves

import (
	"maps"
	"slices"
	"sync"
	"time"
	"unicode/utf8"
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
	Client
	Fact
}

// Note takes a fact. It never waits for long, so an event loop may call it.
func (t *Table) Note(c Client, f Fact, at time.Time) {
	if len(f.Name) > longestName || !f.ByID && !utf8.ValidString(f.Name) {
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
	t.last, t.missed = nil, time.Time{}
}

// Uses returns the facts in no order, and when one was last missed. topic returns the name of a mirror topic, or "" for any
// other. Uses also makes room: it forgets what is too old, what is about other topics, and in a crowded table the oldest
// facts of clients that have gone.
func (t *Table) Uses(now time.Time, topic func(Fact) string) (uses []Use, missed time.Time) {
	t.mu.Lock()
	all, missed := maps.Clone(t.last), t.missed
	t.mu.Unlock()
	oldest := now.Add(-Memory)
	if len(all) > MostUses*9/10 {
		times := slices.SortedFunc(maps.Values(all), time.Time.Compare)
		if oldest = times[len(times)/4]; now.Sub(oldest) < goneAfter {
			oldest = now.Add(-goneAfter)
		}
	}
	var dropped []entry
	for e, at := range all {
		name := e.Name
		if e.Kind.OfTopic() {
			name = topic(e.Fact)
		}
		switch {
		case !at.After(oldest), name == "" && now.Sub(at) > goneAfter: // until then the mirror may just not know the topic yet
			dropped = append(dropped, e)
		case name != "":
			uses = append(uses, Use{Client: e.Client, Kind: e.Kind, Name: name, Last: at})
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range dropped {
		if t.last[e].Equal(all[e]) {
			delete(t.last, e)
		}
	}
	return uses, missed
}
