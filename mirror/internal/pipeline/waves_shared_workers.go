package pipeline

import (
	"cmp"
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The waves of a mirror share their fetchers and writers, so that a wave costs no connection. A wave gets dedicated fetchers and writers in
// two cases. The first is a wave with a rate limit, because a fetcher applies one limit to all that it reads. The second is a wave whose
// switch is under way, because the switch must not wait behind another wave's backlog or slow write.

// Join makes ws share the fetchers and writers of others, which must have the same clusters and settings. Join must be called before the
// first pipeline is created, and before Run is called on either. Both Run calls must end together.
func (ws *Workers) Join(others *Workers) {
	ws.routingTable = others.routingTable
	if ws.common == ws.first {
		ws.common = &Workers{Config: ws.first.Config, routingTable: ws.routingTable}
	}
}

// selfIfDedicated returns ws if ws has dedicated fetchers and writers in addition to the shared ones. Otherwise it returns nil.
func (ws *Workers) selfIfDedicated() *Workers {
	if ws.dedicated.Load() {
		return ws
	}
	return nil
}

// servingWorkers returns the Workers whose fetchers and writers serve the pipelines of ws.
func (ws *Workers) servingWorkers() *Workers { return cmp.Or(ws.selfIfDedicated(), ws.common) }

// SetDedicated sets whether ws needs fetchers and writers that it doesn't share with other waves.
func (ws *Workers) SetDedicated(on bool) {
	if ws.common == ws || ws.dedicated.Load() == on {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.dedicated.Store(on)
	ws.route()
}

// AwaitDialled returns when all fetchers that serve only the wave of ws have tried to connect, or when ctx has ended.
func (ws *Workers) AwaitDialled(ctx context.Context) {
	for ws.dialling() && backoff.Sleep(ctx, time.Millisecond) {
	}
}

func (ws *Workers) dialling() bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for k, f := range ws.fetchers {
		if k.wave == ws && !f.dialled.Load() {
			return true
		}
	}
	return false
}
