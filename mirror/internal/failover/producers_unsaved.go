package failover

import (
	"maps"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// UnsavedProducers holds snapshots of the source's producers and their last batches, until the snapshots can be stored in the ledger. They
// are needed to recognise retries after a failover (W3). The zero value is ready for use.
//
// When the destination is unreachable or its ledger is replaced, an instance ceases to mirror, and can't store its snapshots. They then
// exist only in this process. So an UnsavedProducers may be passed on from one [Coordinator] to the next, which stores them.
type UnsavedProducers struct {
	mu     sync.Mutex
	tables map[partkey.Key]*savedProducerTable // Only a tableSaver changes the map, and the values are immutable.
}

func (u *UnsavedProducers) get(k partkey.Key) *savedProducerTable {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.tables[k]
}

func (u *UnsavedProducers) all() map[partkey.Key]*savedProducerTable {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.tables)
}

func (u *UnsavedProducers) put(k partkey.Key, s *savedProducerTable) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.tables == nil {
		u.tables = map[partkey.Key]*savedProducerTable{}
	}
	u.tables[k] = s
}

func (u *UnsavedProducers) forget(keys ...partkey.Key) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, k := range keys {
		delete(u.tables, k)
	}
	if len(u.tables) == 0 {
		u.tables = nil // An emptied map keeps its allocated size, and would be cloned every second.
	}
}
