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
	// Unfit returns descriptions of what a topic is still waiting for. The list is empty if a sync after the time since has given the topic
	// the configs for mirroring.
	Unfit(topic string, since time.Time) []string
	// SyncSoon requests a sync of the configs. It must not block.
	SyncSoon()
	// ShowsOtherID reports whether the topic id that clients see differs from the source's topic id.
	ShowsOtherID(topic string, source ledger.ID) bool
}

// awaitConfigs reports whether the topic has the configs that mirroring needs, and pauses briefly if it doesn't. Only a log that clients
// could write to is checked, because its topic had different configs during that time.
func (p *aligning) awaitConfigs(ctx context.Context, open *epoch.Span) bool {
	if p.eng.Configs == nil || open == nil || open.Kind != epoch.Native {
		return true
	}
	return p.waitFor(ctx, p.eng.Configs.Unfit(p.topic, p.since), awaitPause)
}
