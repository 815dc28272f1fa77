package failover

import (
	"maps"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Unsaved holds the tables of producers that the ledger has not taken yet. All partitions leave an instance when the destination
// is away or its ledger is replaced, and only that instance knows their last batches afterwards (W3). So an Unsaved may outlive its
// Coordinator, and the next one saves the tables. The zero value is ready.
type Unsaved struct {
	mu     sync.Mutex
	tables map[partkey.Key]*savedTable // only a tableSaver changes the map, and nobody changes its values
}

func (u *Unsaved) get(k partkey.Key) *savedTable {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.tables[k]
}

func (u *Unsaved) all() map[partkey.Key]*savedTable {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.tables)
}

func (u *Unsaved) put(k partkey.Key, s *savedTable) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.tables == nil {
		u.tables = map[partkey.Key]*savedTable{}
	}
	u.tables[k] = s
}

func (u *Unsaved) forget(keys ...partkey.Key) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, k := range keys {
		delete(u.tables, k)
	}
	if len(u.tables) == 0 {
		u.tables = nil // an empty map keeps its size, and would be copied every second
	}
}
