package mirror

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// sourceProbe is what a partition was told about its source outside of its own
// fetches. Partition.mu guards it.
type sourceProbe struct {
	stable heardEnd // asked for while the partition doesn't fetch, for its lag
	high   heardEnd // asked for by a stop
	stop   stopVerdict
}

// heardEnd is an end of the source's log. The zero value means that none is known.
type heardEnd struct {
	offset int64
	at     time.Time // when the question was sent
	stale  bool      // a later question got no answer
}

// stopVerdict is the decision about a stop command that catches up first.
type stopVerdict struct {
	seq      int64 // of the command
	released bool  // the partition may stop; until then it mirrors, even if it was paused
	asked    bool
	why      string
	writing  *ledger.Writing
}

// tellLeft adds to left what is known about the source. It takes mu.
func (p *Partition) tellLeft(left *ledger.Left) {
	p.mu.Lock()
	defer p.mu.Unlock()
	left.Heard = p.stats.lastFetch.UTC()
}
