package active

import (
	"log/slog"
	"time"
)

// Pace returns the pause between two looks at all of n partitions. Such looks therefore cost the same for any number up to
// 5,000, from which on they come once a minute.
func Pace(n int) time.Duration { return min(time.Duration(n)*12*time.Millisecond, time.Minute) }

// Missed logs what an audit has found. A member that has work and is not active would otherwise go unnoticed, so whoever keeps a set
// looks at all members now and then. The simulation and the twin fail at this message.
func Missed(log *slog.Logger, work string, where ...any) {
	log.With(where...).Error("an audit has found work that nothing had asked for, and does it now: this is a bug in Lockstep", "work", work)
}
