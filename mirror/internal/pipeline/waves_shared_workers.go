package pipeline

import (
	"cmp"
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The waves of a mirror share their fetchers and writers, so that a wave costs no connection. A wave gets lanes of its own
// while it has a limit in bytes per second, which a fetcher keeps for all that it reads. It also gets them while its switch
// is under way, because that must not wait behind another wave's backlog or slow write.

// Join makes ws share the fetchers and writers of others, which have the same clusters and settings. It must precede the first
// pipeline and the Run of both, and the two must end together.
func (ws *Workers) Join(others *Workers) {
	ws.routes = others.routes
	if ws.common == ws.first {
		ws.common = &Workers{Config: ws.first.Config, routes: ws.routes}
	}
}

// ownLanes returns ws if its pipelines have fetchers and writers to themselves beside the common ones, and otherwise nil.
func (ws *Workers) ownLanes() *Workers {
	if ws.apart.Load() {
		return ws
	}
	return nil
}

// lanes returns the workers to which the fetchers and writers of ws's pipelines belong.
func (ws *Workers) lanes() *Workers { return cmp.Or(ws.ownLanes(), ws.common) }

// SetApart says whether ws needs lanes of its own.
func (ws *Workers) SetApart(on bool) {
	if ws.common == ws || ws.apart.Load() == on {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.apart.Store(on)
	ws.route()
}

// AwaitLanes returns when the fetchers that ws has for itself have dialled, or ctx has ended.
func (ws *Workers) AwaitLanes(ctx context.Context) {
	for ws.dialling() && backoff.Sleep(ctx, time.Millisecond) {
	}
}

func (ws *Workers) dialling() bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for k, f := range ws.fetchers {
		if k.of == ws && !f.dialled.Load() {
			return true
		}
	}
	return false
}
