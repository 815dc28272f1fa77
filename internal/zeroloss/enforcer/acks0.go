package enforcer

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

const (
	// acks0Retention is how long a client is still reported after its last write with acks=0.
	acks0Retention = 10 * time.Minute
	// maxAcks0Clients limits the clients that a front lists in the journal. Clients choose their own ids, so there could be any number.
	maxAcks0Clients = 20
	// maxClientNameLength limits a client's name in messages. It has room for a client id and an address.
	maxClientNameLength = 200
)

// acks0Tracker remembers when each client last wrote to a zero_loss topic with acks=0. Such writes can't be protected, so the status and a
// failover's report name these clients.
type acks0Tracker struct {
	mu   sync.Mutex
	last map[zeroloss.Acks0Client]time.Time
}

// SawAcks0 implements [zeroloss.ReleasePolicy].
func (k *Enforcer) SawAcks0(client string, n *zeroloss.Need) {
	if k.resolveTopic(n) && k.ledgerSettings().Covers(n.Topic) {
		k.acks0.add(zeroloss.Acks0Client{Client: client, Topic: n.Topic}, time.Now())
	}
}

func (a *acks0Tracker) add(who zeroloss.Acks0Client, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.last == nil {
		a.last = map[zeroloss.Acks0Client]time.Time{}
	}
	if _, known := a.last[who]; known || len(a.last) < maxAcks0Clients {
		a.last[who] = now
	}
}

// ownAcks0 returns the clients that have recently written through this front with acks=0, sorted. "Recently" is measured from the last
// successful read of the source's ledger, a time that stands still while the source is down. So even if the operator fails over much later,
// the failover's report still names these clients.
func (k *Enforcer) ownAcks0() []zeroloss.Acks0Client { return k.acks0.recent(k.o.Source.FreshAt()) }

func (a *acks0Tracker) recent(now time.Time) []zeroloss.Acks0Client {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.last, func(_ zeroloss.Acks0Client, last time.Time) bool { return now.Sub(last) > acks0Retention })
	return slices.SortedFunc(maps.Keys(a.last), zeroloss.Acks0Client.Compare)
}

// allAcks0 returns the clients that have recently written through any front with acks=0.
func (k *Enforcer) allAcks0() (all []zeroloss.Acks0Client) {
	own := k.ownAcks0()
	k.journal.Read(func(s *zeroloss.State) { all = s.Acks0Clients(own) })
	return all
}

// acks0Text returns a sentence that warns of the clients with acks=0, or "" if there are none. The sentence begins with a space, so that it
// can be appended.
func acks0Text(all []zeroloss.Acks0Client) string {
	if len(all) == 0 {
		return ""
	}
	var names []string
	for _, a := range all {
		names = append(names, problem.Name(a.Client, maxClientNameLength)+" to "+a.Topic)
	}
	return " Writes with acks=0 are not protected: " + listNames(names) + "."
}
