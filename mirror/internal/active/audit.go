package active

import (
	"log/slog"
	"time"
)

// ScanInterval returns the pause between two scans of all n partitions. The pause grows with n, so the scans cost the same per second for
// any n up to 5,000. With more partitions, the pause is one minute.
func ScanInterval(n int) time.Duration { return min(time.Duration(n)*12*time.Millisecond, time.Minute) }

// LogMissedWork logs a bug that an audit has found: an entry has work to do, but is not marked as active. An audit is an occasional scan of
// all entries of a set. Without audits, such work would go unnoticed. The simulation tests and the twin tests fail when this message is
// logged.
func LogMissedWork(log *slog.Logger, work string, where ...any) {
	log.With(where...).Error("an audit has found work that nothing had asked for, and does it now: this is a bug in Lockstep", "work", work)
}
