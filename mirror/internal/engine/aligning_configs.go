package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// ConfigSyncer is the interface to the task that copies topic configs from the source to the destination. Partitions use it to request a
// sync, and to wait until their topic has the configs that mirroring needs.
type ConfigSyncer interface {
	// Unfit lists what a topic must still wait for before it can be mirrored. The list is empty once a sync has set the configs that
	// mirroring needs. Only a sync after the given time counts.
	Unfit(topic string, since time.Time) []string
	// SyncSoon requests a sync of the configs. It must not block.
	SyncSoon()
	// ShowsOtherID reports whether the topic id that clients see differs from the source's topic id.
	ShowsOtherID(topic string, source ledger.ID) bool
}

// awaitConfigs reports whether the topic has the configs that mirroring needs, and pauses briefly if it doesn't. It checks only if the
// topic has been open for clients' writes, as after a failover. Such a topic has had different configs.
func (p *aligning) awaitConfigs(ctx context.Context, open *epoch.Span) bool {
	if p.eng.Configs == nil || open == nil || open.Kind != epoch.Native {
		return true
	}
	return p.waitFor(ctx, p.eng.Configs.Unfit(p.topic, p.since), awaitPause)
}
