package tlsconf

import (
	"context"
	"log/slog"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
)

// Reloader is an object that is loaded from TLS files and can reload them when they change, such as the TLS settings of a listener or of
// the connections to a cluster.
type Reloader interface {
	Description() string
	Reload() (changed bool, err error)
	LoadError() error
}

// Watch calls Reload on each Reloader at the given interval, and logs changes and errors, until ctx ends.
func Watch(ctx context.Context, every time.Duration, log *slog.Logger, all ...Reloader) {
	if len(all) == 0 {
		return
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		if !ctxsync.Wait(ctx, tick.C) {
			return
		}
		for _, r := range all {
			switch changed, err := r.Reload(); {
			case err != nil:
				log.Error("changed TLS files can't be loaded", "of", r.Description(), "err", err)
			case changed:
				log.Info("TLS files reloaded", "of", r.Description())
			}
		}
	}
}
