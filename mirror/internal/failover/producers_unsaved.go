package failover

import (
	"maps"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// UnsavedProducers holds in memory the tables of the source's producers that have not been stored in the ledger yet. The zero value is
// ready for use.
//
// An instance loses all its partitions when the destination is unreachable or its ledger is replaced. Only that instance then knows the
// producers' last batches (W3). So an UnsavedProducers may outlive its Coordinator, and the next Coordinator saves the tables.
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
