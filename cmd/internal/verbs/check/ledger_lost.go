package check

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// checkLostLedger reports topics that were mirrored under an earlier ledger that is now lost. Once Lockstep is started, it would refuse
// requests for these topics.
func (k *checker) checkLostLedger(ctx context.Context, s *checkedCluster) {
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	view, err := s.loadLedger(ctx)
	if err == nil {
		k.lostLedgerTopics, err = restore.Lost(ctx, s.cl, view)
	}
	if err != nil {
		k.add(Warn, s.where, "lost ledger",
			"it is unknown whether an earlier ledger has left topics behind, and a first start waits until it knows: %v", err)
	}
	if len(k.lostLedgerTopics) > 0 {
		k.add(Fail, s.where, "lost ledger", "%v were mirrored here, and the ledger that knew their offsets is lost", k.lostLedgerTopics).
			adviseWith(afterFullStop, "Keep them, because they may hold the only copy of their records: "+
				"import an export of the ledger, or run %s", problem.Run("ledger rebuild"))
	}
}
