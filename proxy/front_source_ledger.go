package proxy

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// twin is a cluster with a ledger and mirror topics of its own. If a front's source is one, the front treats both sides
// as destinations, and neither needs the other's ledger.
type twin struct {
	view     *ledger.View
	writer   *ledger.Writer
	handlers *virtual.Handlers
}

func (f *Front) sideOf(side epoch.Side) twin {
	if side == epoch.SideSource && f.twin != nil {
		return *f.twin
	}
	return twin{f.p.view, f.writer, f.p.handlers}
}

// needsNoDestination reports whether the front has something to serve before the destination's ledger has been read.
func (f *Front) needsNoDestination() bool {
	if f.ServesSource() {
		return true // Its clients are on the source, and must not wait for a destination that may be down.
	}
	// f.twin is set if the source has a ledger of its own. The front can go by that one as soon as it has been read.
	return f.twin != nil && f.twin.view.Ready()
}

// DrainSource is [Proxy.Drain] for the mirror topics of a source that has a ledger.
func (f *Front) DrainSource(ctx context.Context) error {
	if f.twin == nil {
		return nil
	}
	return f.twin.handlers.DrainWrites(ctx)
}

func (t twin) book(mirror string) txnnote.Book {
	return txnnote.Book{View: t.view, Writer: t.writer, Mirror: mirror}
}
