package check

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// lostLedger finds the topics that a start would refuse, because an earlier ledger has described them.
func (k *checker) lostLedger(ctx context.Context, s *side) {
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	view, err := s.ledger(ctx)
	if err == nil {
		k.lost, err = rescue.Lost(ctx, s.cl, view)
	}
	if err != nil {
		k.add(Warn, s.where, "lost ledger",
			"it is unknown whether an earlier ledger has left topics behind, and a first start waits until it knows: %v", err)
	}
	if len(k.lost) > 0 {
		k.add(Fail, s.where, "lost ledger", "%v were mirrored here, and the ledger that knew their offsets is lost. "+
			"Keep them, because they may hold the only copy of their records: "+
			"import an export of the ledger, or run %s", k.lost, problem.Run("ledger rebuild"))
	}
}
