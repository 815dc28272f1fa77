package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Outcomes is the part of a [Journal] that protects transactions. Only Seal may block.
type Outcomes interface {
	// Decides reports whether a transaction must wait until the journal has its outcome.
	Decides() bool
	// Ended says that [Partition.Ended] may have grown. It must not call the partition.
	Ended(partkey.Key)
	// Seal ends the decisions for the failover in a state of the switch, if the journal makes any.
	Seal(ctx context.Context, seq int64) error
	// Keeps returns what a failover does with a partition's transactions, or nil if their markers decide.
	Keeps(partkey.Key) func(r zeroloss.Run, end int64) bool
}

// Ended returns the transactions that wait for [Partition.Release].
func (p *Partition) Ended() []zeroloss.Run { return p.pipe.Ended() }

// Release lets transactions go on into the log.
func (p *Partition) Release(runs []zeroloss.Run) { p.pipe.Release(runs) }

// sealPatience is how long a failover waits for the journal. It must stay possible without, and its report then says so.
const sealPatience = 10 * time.Second

// seal must precede the window and the groups of a stop from a lost source.
func (p *stopping) seal(ctx context.Context) error {
	p.mu.Lock()
	mark := p.eng.Store.Partition(p.topic, p.partition).Mark()
	due := p.eng.Journal != nil && !p.sealed && p.forLostSource(mark)
	p.mu.Unlock()
	if !due {
		return nil
	}
	limit, cancel := context.WithTimeout(ctx, sealPatience)
	defer cancel()
	err := p.eng.Journal.Seal(limit, mark)
	p.sealed = ctx.Err() == nil
	if err != nil && p.sealed {
		p.slog.Error("the partition fails over without the journal's outcomes, so transactions may be torn", "err", err)
	}
	return ctx.Err()
}
