package mirror

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// partitionLister lists the mirrored partitions that this instance owns, so that the sync of consumer group offsets knows which offsets to
// copy. Only the goroutine that runs the sync's cycles calls the methods all and changed.
type partitionLister struct {
	s      *runningMirror
	cursor active.Cursor
	mine   [ledger.Partitions]bool // the ledger partitions that the instance owned at the last call of all
}

func (x *partitionLister) all() map[partkey.Key]groups.PartitionView {
	x.mine = x.s.m.owned.Mine()
	return x.views(x.s.engine.All())
}

func (x *partitionLister) changed() map[partkey.Key]groups.PartitionView {
	parts, lost := x.s.engine.Changed(&x.cursor)
	if lost || x.s.m.owned.Mine() != x.mine {
		return nil
	}
	return x.views(parts)
}

func (x *partitionLister) views(parts []*engine.Partition) map[partkey.Key]groups.PartitionView {
	out := make(map[partkey.Key]groups.PartitionView, len(parts))
	for _, p := range parts {
		if k := p.Key(); x.mine[ledger.PartitionOf(k.Topic, k.Partition)] {
			b, why := p.GroupBounds()
			out[k] = groups.PartitionView{Bounds: b, Why: why}
		}
	}
	return out
}

func (x *partitionLister) versions() (_ groups.LedgerVersion, moves uint64) {
	s := x.s
	entries := groups.LedgerVersion{Changes: s.ledgerChanges.Load(), Owned: s.m.owned.Mine()}
	for _, part := range s.parts {
		// Group offsets also wait for the partitions of the other waves. So a switch of any wave must change the version.
		entries.Switch += s.m.opts.View.Switch(part.o.Name).Seq
	}
	return entries, s.engine.Workers().Changes()
}
