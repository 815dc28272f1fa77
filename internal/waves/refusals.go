package waves

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// MaxRefusals is how many refused clients are remembered for each wave. A limit is needed because clients can use any number of client ids.
const MaxRefusals = 5

// Refusal describes a client's latest request that a front refused because the topic or group belongs to the other cluster. It shows
// operators which clients are in the wrong wave.
type Refusal struct {
	Wave   string    `json:"wave"` // the client's wave at the time of the refusal, or else the client's mirror
	Client string    `json:"client"`
	Host   string    `json:"host"`
	API    string    `json:"api"`
	What   string    `json:"what"` // the refused topic or group, in the form: the topic "orders"
	At     time.Time `json:"at"`
}

// Refusals remembers the last few clients of each wave that one instance's fronts have refused, because a topic or group belongs to the
// other cluster. The zero value is ready for use, and Refusals is safe for concurrent use.
type Refusals struct {
	mu     sync.Mutex
	byWave map[string][]Refusal // the newest first
}

// Add stores a refusal, which must be newer than all refusals that were added before. Add never blocks for long, so an event loop may call
// it.
func (rs *Refusals) Add(r Refusal) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.byWave == nil {
		rs.byWave = map[string][]Refusal{}
	}
	others := slices.DeleteFunc(rs.byWave[r.Wave], func(o Refusal) bool { return o.Client == r.Client })
	rs.byWave[r.Wave] = slices.Insert(others[:min(len(others), MaxRefusals-1)], 0, r)
}

// All returns a copy of the stored refusals, in no particular order.
func (rs *Refusals) All() (all []Refusal) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for _, some := range rs.byWave {
		all = append(all, some...)
	}
	return all
}

// Latest merges the refusals of several instances, and returns at most [MaxRefusals] for each wave, the newest first. It omits refusals
// that are older than [Recent]. That time is long enough to show a nightly job's refusal in the morning.
func Latest(now time.Time, lists ...[]Refusal) []Refusal {
	newestFirst := func(a, b Refusal) int {
		return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.Wave, b.Wave), cmp.Compare(a.Client, b.Client))
	}
	var joined Refusals
	for _, r := range slices.Backward(slices.SortedFunc(slices.Values(slices.Concat(lists...)), newestFirst)) {
		if now.Sub(r.At) < Recent {
			joined.Add(r)
		}
	}
	return slices.SortedFunc(slices.Values(joined.All()), newestFirst)
}
