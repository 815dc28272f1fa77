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
	// Decides reports whether the journal's entries decide which transactions a failover keeps. If so, a transaction is copied to the
	// destination's log only once the journal has its outcome.
	Decides() bool
	// Ended tells the journal that further transactions have ended in a source partition. The journal can get them later from
	// [Partition.Ended]. This method must not call any method of the partition.
	Ended(partkey.Key)
	// Seal closes the journal to further transaction outcomes, for the failover with the switch sequence number seq. It does nothing if the
	// journal doesn't store outcomes.
	Seal(ctx context.Context, seq int64) error
	// Keeps returns a function that reports whether a failover includes a source transaction in the copy, according to the outcomes in the
	// journal. If the result is nil, the commit and abort markers that the mirror has fetched decide instead.
	Keeps(partkey.Key) func(r zeroloss.LoggedTxn, end int64) bool
}

// Ended returns the transactions that have ended on the source, but may not be written to the destination yet. [Partition.Release] allows
// them to be written.
func (p *Partition) Ended() []zeroloss.LoggedTxn { return p.pipe.EndedTxns() }

// Release allows the given transactions to be written to the destination's log.
func (p *Partition) Release(runs []zeroloss.LoggedTxn) { p.pipe.Release(runs) }

// sealTimeout is how long a failover tries to freeze the list of transaction outcomes that fronts record for zero_loss. After that time,
// the failover goes on regardless, because it must stay possible. The failover's report then says that the outcomes were missing.
const sealTimeout = 10 * time.Second

// sealJournal is for a failover from a lost source. With zero_loss, fronts record transactions' outcomes in a topic, the journal.
// sealJournal makes later outcomes invalid, so that all partitions keep the same transactions. It must therefore run before the failover
// appends the records that wait behind open transactions, and before it syncs the groups.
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
