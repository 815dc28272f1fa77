package proxy

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// clusterLedger bundles what the proxy needs to serve one cluster's mirrored topics: the reader and the writer of that cluster's ledger,
// and the request handlers. If a front's source has a ledger too, the front has a clusterLedger for each cluster. It can then serve either
// cluster without the other cluster's ledger.
type clusterLedger struct {
	view     *ledger.View
	writer   *ledger.Writer
	handlers *virtual.Handlers
}

func (f *Front) ledgerOf(side epoch.Side) clusterLedger {
	if side == epoch.SideSource && f.sourceLedger != nil {
		return *f.sourceLedger
	}
	return clusterLedger{f.p.view, f.writer, f.p.handlers}
}

// needsNoDestination reports whether the front can serve clients before the destination's ledger has been read.
func (f *Front) needsNoDestination() bool {
	if f.ServesSource() {
		return true // The clients are on the source, and must not wait for a destination that may be down.
	}
	// If the source has a ledger of its own, the front can serve clients as soon as that ledger has been read.
	return f.sourceLedger != nil && f.sourceLedger.view.Ready()
}

// DrainSource waits for all client writes to the source's mirrored topics that began before the call. It returns at once if the source has
// no ledger. [Proxy.Drain] does the same for the destination.
func (f *Front) DrainSource(ctx context.Context) error {
	if f.sourceLedger == nil {
		return nil
	}
	return f.sourceLedger.handlers.DrainWrites(ctx)
}

func (t clusterLedger) txnStore(mirror string) txnnote.Store {
	return txnnote.Store{View: t.view, Writer: t.writer, Mirror: mirror}
}
