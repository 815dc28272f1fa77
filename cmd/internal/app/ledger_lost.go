package app

import (
	"context"
	"net/url"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// guardAgainstLedgerLoss checks whether the cluster had an earlier ledger that was lost. If so, it marks that ledger's topics as lost, so
// that the proxy refuses requests for them. It then calls markReady, which lets the proxy serve clients. After that, and until ctx ends, it
// backs up the offset mappings from which a lost ledger can be rebuilt.
func (h *clusterPart) guardAgainstLedgerLoss(ctx context.Context, markReady func()) {
	destination := restore.Destination{Client: h.client, View: h.view, Writer: h.writer}
	for pauses := backoff.New(100*time.Millisecond, 5*time.Second); ; {
		lost, err := destination.MarkLost(ctx, h.oldLedgerEntries(), markReady)
		if len(lost) > 0 {
			h.log.Error("the ledger was lost: these topics are refused until an import or a rebuild of the ledger has brought them back. "+
				"Keep them, because they may hold the only copy of their records", "topics", lost, "command", problem.Run("ledger rebuild"))
		}
		if err == nil {
			destination.BackUpFailovers(ctx, h.rf, h.log)
		}
		if ctx.Err() != nil {
			return
		}
		wait := pauses.Next()
		if wait > time.Second { // The first failures are not logged, because a new topic's leaders need a moment.
			h.log.Warn("it is not known yet whether an earlier ledger has left topics behind", "err", err, "retry_in", wait)
		}
		backoff.Sleep(ctx, wait)
	}
}

// oldLedgerEntries returns the entries of the cluster's previous ledger, if that ledger was replaced while this process was running.
// Otherwise it returns nil.
func (h *clusterPart) oldLedgerEntries() []ledger.Entry {
	if e := h.process.replaced; e != nil && e.clusterName == h.name {
		return e.entries
	}
	return nil
}

// ledgerRoutes returns the admin route that exports this instance's last copy of a deleted ledger.
func (h *clusterPart) ledgerRoutes() admin.Routes {
	return admin.Routes{"GET " + restore.Path: admin.Query(func(context.Context, url.Values) ([]ledger.Entry, error) {
		if h.view.Gone() && h.view.Ready() {
			return h.view.Entries()
		}
		if entries := h.oldLedgerEntries(); entries != nil {
			return entries, nil
		}
		return nil, &control.Error{
			Kind:   control.NotFound,
			Cause:  "this instance remembers no lost ledger",
			Remedy: "ask one that was running when the ledger was deleted, with --admin",
		}
	})}
}
