package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// TxnJournal is the part of the zero-loss [Journal] that stores whether source transactions have committed. It lets a failover treat a
// transaction in the same way in all of the transaction's partitions. Only Seal may block.
type TxnJournal interface {
	// Decides reports whether a transaction must wait until the journal has its outcome.
	Decides() bool
	// Ended tells the journal that [Partition.Ended] may return more transactions now. Ended must not call any method of the partition.
	Ended(partkey.Key)
	// Seal closes the journal to further transaction outcomes, for the failover with the switch sequence number seq. It does nothing if the
	// journal doesn't store outcomes.
	Seal(ctx context.Context, seq int64) error
	// Keeps returns a function that reports whether a failover keeps a transaction of the partition. It returns nil if the transaction
	// markers decide that.
	Keeps(partkey.Key) func(r zeroloss.LoggedTxn, end int64) bool
}

// Ended returns the transactions that have ended on the source, and wait for [Partition.Release].
func (p *Partition) Ended() []zeroloss.LoggedTxn { return p.pipe.EndedTxns() }

// Release allows the given transactions to be written to the destination's log.
func (p *Partition) Release(runs []zeroloss.LoggedTxn) { p.pipe.Release(runs) }

// sealTimeout is how long a failover waits for the zero-loss journal. A failover must stay possible without the journal. Its report then
// says that the journal was missing.
const sealTimeout = 10 * time.Second

// sealJournal closes the zero-loss journal to further transaction outcomes, if the failover is from a lost source. It must run before the
// failover appends the transaction buffer and syncs the groups.
func (p *stopping) sealJournal(ctx context.Context) error {
	p.mu.Lock()
	switchSeq := p.eng.Store.Partition(p.topic, p.partition).Mark()
	due := p.eng.Journal != nil && !p.sealed && p.isLostSourceSwitch(switchSeq)
	p.mu.Unlock()
	if !due {
		return nil
	}
	limit, cancel := context.WithTimeout(ctx, sealTimeout)
	defer cancel()
	err := p.eng.Journal.Seal(limit, switchSeq)
	p.sealed = ctx.Err() == nil
	if err != nil && p.sealed {
		p.slog.Error("the partition fails over without the journal's outcomes, so transactions may be torn", "err", err)
	}
	return ctx.Err()
}
