package app

import (
	"context"
	"net/url"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// surveyLedger lets the view become ready once it is known that the ledger doesn't stand in for a lost one, or once the
// topics of that one are marked. It then keeps the descriptions from which the next loss can be mended.
func (h *half) surveyLedger(ctx context.Context, vouch func()) {
	site := rescue.Destination{Client: h.client, View: h.view, Writer: h.writer}
	for pauses := backoff.New(100*time.Millisecond, 5*time.Second); ; {
		lost, err := site.MarkLost(ctx, h.remembered(), vouch)
		if len(lost) > 0 {
			h.log.Error("the ledger was lost: these topics are refused until an import or a rebuild of the ledger has brought them back. "+
				"Keep them, because they may hold the only copy of their records", "topics", lost, "command", problem.Run("ledger rebuild"))
		}
		if err == nil {
			site.BackUpFailovers(ctx, h.rf, h.log)
		}
		if ctx.Err() != nil {
			return
		}
		wait := pauses.Next()
		if wait > time.Second { // a new topic's leaders need a moment
			h.log.Warn("it is not known yet whether an earlier ledger has left topics behind", "err", err, "retry_in", wait)
		}
		backoff.Sleep(ctx, wait)
	}
}

// remembered returns the entries of the ledger that this process has seen replaced, or nil.
func (h *half) remembered() []ledger.Entry {
	if e := h.process.replaced; e != nil && e.of == h.name {
		return e.entries
	}
	return nil
}

// ledgerRoutes hands out the last copy of a deleted ledger.
func (h *half) ledgerRoutes() admin.Routes {
	return admin.Routes{"GET " + rescue.Path: admin.Query(func(context.Context, url.Values) ([]ledger.Entry, error) {
		if h.view.Gone() && h.view.Ready() {
			return h.view.Entries()
		}
		if entries := h.remembered(); entries != nil {
			return entries, nil
		}
		return nil, &control.Error{
			Kind:   control.NotFound,
			Cause:  "this instance remembers no lost ledger",
			Remedy: "ask one that was running when the ledger was deleted, with --admin",
		}
	})}
}
