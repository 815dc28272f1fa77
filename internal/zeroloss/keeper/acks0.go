package keeper

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

const (
	// acks0For is how long a client stays named after its last write with acks=0.
	acks0For = 10 * time.Minute
	// mostAcks0 bounds a front's word, because clients choose their names.
	mostAcks0 = 20
	// longestClient has room for a client id and an address.
	longestClient = 200
)

// acks0 has when each client last wrote a protected topic with acks=0.
type acks0 struct {
	mu   sync.Mutex
	last map[zeroloss.Acks0]time.Time
}

// SawAcks0 implements [zeroloss.Gate].
func (k *Keeper) SawAcks0(client string, n *zeroloss.Need) {
	if k.named(n) && k.promise().Covers(n.Topic) {
		k.acks0.note(zeroloss.Acks0{Client: client, Topic: n.Topic}, time.Now())
	}
}

func (a *acks0) note(who zeroloss.Acks0, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.last == nil {
		a.last = map[zeroloss.Acks0]time.Time{}
	}
	if _, known := a.last[who]; known || len(a.last) < mostAcks0 {
		a.last[who] = now
	}
}

// ownAcks0 returns this front's clients, sorted. Their time stands still with the source, so a late failover's report has them.
func (k *Keeper) ownAcks0() []zeroloss.Acks0 { return k.acks0.at(k.o.Source.FreshAt()) }

func (a *acks0) at(now time.Time) []zeroloss.Acks0 {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.last, func(_ zeroloss.Acks0, last time.Time) bool { return now.Sub(last) > acks0For })
	return slices.SortedFunc(maps.Keys(a.last), zeroloss.Acks0.Compare)
}

// allAcks0 returns the clients of all fronts.
func (k *Keeper) allAcks0() (all []zeroloss.Acks0) {
	own := k.ownAcks0()
	k.journal.Read(func(s *zeroloss.State) { all = s.Acks0(own) })
	return all
}

// acks0Words returns a sentence to append, which begins with a space, or nothing.
func acks0Words(all []zeroloss.Acks0) string {
	if len(all) == 0 {
		return ""
	}
	var names []string
	for _, a := range all {
		names = append(names, problem.Name(a.Client, longestClient)+" to "+a.Topic)
	}
	return " Writes with acks=0 are not protected: " + some(names) + "."
}
