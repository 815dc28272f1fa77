package active

import (
	"log/slog"
	"time"
)

// ScanInterval returns the pause between two scans of all n partitions. The pause grows with n, so the scans cost the same per second for
// any n up to 5,000. With more partitions, the pause is one minute.
func ScanInterval(n int) time.Duration { return min(time.Duration(n)*12*time.Millisecond, time.Minute) }

// LogMissedWork logs a bug: something, such as a partition, has work to do, but was not marked as having any. The usual loops visit only
// what is marked, so only an audit, which occasionally scans everything, finds such work. The simulation tests, including those called
// twin, fail when this message is logged.
func LogMissedWork(log *slog.Logger, work string, where ...any) {
	log.With(where...).Error("an audit has found work that nothing had asked for, and does it now: this is a bug in Lockstep", "work", work)
}
