package groups

import "time"

// A look at all partitions is most of what an idle mirror costs. While no partition moves and no offset waits, cycles
// therefore only read the source's groups. The rest lasts restEach for each partition, so small mirrors never rest, and
// at most restLimit, because a change of state or of another instance's partition counts as no move.
const (
	restEach  = time.Millisecond
	restLimit = 5 * time.Second
)

// rest is a time without looks. The zero value is over.
type rest struct {
	moves uint64
	until time.Time
}

// newRest must be called before the look after which the rest begins.
func (s *Sync) newRest(partitions int) rest {
	if s.o.Moves == nil {
		return rest{}
	}
	return rest{s.o.Moves(), s.now().Add(min(restEach*time.Duration(partitions), restLimit))}
}

func (s *Sync) lasts(r rest) bool {
	return s.o.Moves != nil && s.now().Before(r.until) && s.o.Moves() == r.moves && !s.fenced()
}

// resting reports whether a cycle can do without a look at the partitions.
func (s *Sync) resting() bool {
	return len(s.gate.rounds) == 0 && len(s.open) == 0 && s.feed.wanted.Load() && s.lasts(s.rest)
}
