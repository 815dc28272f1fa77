package mirror

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// groupLooks shows the sync of groups its partitions. Only the goroutine of the cycles calls all and changed.
type groupLooks struct {
	s    *source
	seen active.Cursor
	mine [ledger.Partitions]bool // at the last look at all
}

func (x *groupLooks) all() map[partkey.Key]groups.Scope {
	x.mine = x.s.m.owned.Mine()
	return x.of(x.s.engine.All())
}

func (x *groupLooks) changed() map[partkey.Key]groups.Scope {
	parts, lost := x.s.engine.Changed(&x.seen)
	if lost || x.s.m.owned.Mine() != x.mine {
		return nil
	}
	return x.of(parts)
}

func (x *groupLooks) of(parts []*engine.Partition) map[partkey.Key]groups.Scope {
	out := make(map[partkey.Key]groups.Scope, len(parts))
	for _, p := range parts {
		if k := p.Key(); x.mine[ledger.PartitionOf(k.Topic, k.Partition)] {
			b, why := p.GroupBounds()
			out[k] = groups.Scope{Bounds: b, Why: why}
		}
	}
	return out
}

func (x *groupLooks) versions() (_ groups.Entries, moves uint64) {
	s := x.s
	entries := groups.Entries{Changes: s.entries.Load(), Mine: s.m.owned.Mine()}
	for _, part := range s.parts { // the reach has the other waves' partitions too
		entries.Switch += s.m.opts.View.Switch(part.o.Name).Seq
	}
	return entries, s.engine.Workers().Changes()
}
