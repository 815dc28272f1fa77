// Package ratenote stores in the ledger the limit in bytes per second that an operator's command has set for a mirror. It also divides a
// mirror's limit among the instances.
package ratenote

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
)

var (
	// limitNote holds the limit in bytes per second that a command has set.
	limitNote = ledger.Declare[int64]("rate-limit", ledger.PerMirror, "b21f172")
	// usageNote holds an instance's use of the limit in bytes per second. Each instance needs a note of its own, and each partition of the
	// ledger topic is assigned to only one instance. So the note's id ends in the number of the instance's lowest ledger partition.
	usageNote = ledger.Declare[usage]("rate-use", ledger.PerMirror, "b21f172")
)

const (
	// usageTTL is how long another instance's usage, as published in the ledger, stays valid. An older entry is ignored.
	usageTTL = 10 * time.Second
	// publishInterval is how often an instance writes to the ledger how much of the limit it uses.
	publishInterval = 2 * time.Second
)

// Writer is the part of [ledger.Writer] that this package needs to store rate limits and the instances' usage in the ledger.
type Writer interface {
	PutNotes(ctx context.Context, notes ...*ledger.Note) error
}

// Limit returns a mirror's limit in bytes per second, or 0 if the mirror has no limit. A limit that a command has set overrides the
// configured limit.
func Limit(v ledger.Notes, mirror string, configured int64) int64 {
	if set, _ := limitNote.Get(v, mirror); set != nil {
		// A command has set a limit. If the stored limit were unreadable, set would be nil and the configured limit would apply, so that
		// mirroring goes on.
		return *set
	}
	return configured
}

// Set overrides a mirror's configured limit. With nil, the configuration applies again.
func Set(ctx context.Context, w Writer, mirror string, limit *int64) error {
	if limit == nil {
		return w.PutNotes(ctx, limitNote.Tombstone(mirror))
	}
	return w.PutNotes(ctx, limitNote.New(mirror, *limit))
}

// usage is the ledger entry in which an instance publishes how much of a mirror's rate limit it uses. The other instances compute their
// shares of the limit from these entries.
type usage struct {
	At              time.Time `json:"at"`
	OwnedPartitions int       `json:"owns"` // the number of the ledger topic's partitions that are assigned to the instance
	CaughtUpRate    int64     `json:"live"` // bytes per second for partitions that are caught up
	// Throttled is set if the limit has made the instance wait. Such an instance needs a larger share.
	Throttled bool `json:"held,omitempty"`
}

// share computes this instance's share of a mirror's limit. The caught-up partitions of all instances are served first. The rest of the
// limit is divided equally among the instances that are throttled, so an idle instance wastes none of the limit.
func share(limit int64, own usage, others []usage) ratelimit.Rates {
	spare := limit - own.CaughtUpRate
	instances := int64(1)
	throttled := int64(1)
	owned := own.OwnedPartitions
	for _, u := range others {
		spare -= u.CaughtUpRate
		instances++
		owned += u.OwnedPartitions
		if u.Throttled {
			throttled++
		}
	}
	if owned < ledger.Partitions {
		// Each partition of the ledger topic is assigned to one instance, and each instance publishes how many it has. Here the numbers
		// don't add up to all partitions. So some instance has not published its usage yet, and a share is reserved for it.
		instances, throttled = instances+1, throttled+1
	}
	return ratelimit.Rates{
		CaughtUp: max(own.CaughtUpRate+spare/instances, limit/instances, 1),
		All:      max(own.CaughtUpRate+spare/throttled, limit/100, 1),
	}
}

// Sharer computes this instance's share of a mirror's limit in bytes per second, from the usage that all instances publish in the ledger.
// It applies that share to the instance's rate limiter. All exported fields are required.
type Sharer struct {
	Mirror  string
	View    ledger.Notes
	Writer  Writer
	Limiter *ratelimit.Limiter

	own usage
	// caughtUpBytes is how many bytes had been fetched for caught-up partitions at the time own.At. The next update computes their rate
	// from the increase.
	caughtUpBytes int64
}

func (s *Sharer) noteID(ledgerPartition int32) string {
	return fmt.Sprintf("%s/%d", s.Mirror, ledgerPartition)
}

// Limiting reports whether the last call of Step found a limit in bytes per second for the mirror. If not, the caller can suspend its
// periodic calls of Step until a limit is set.
func (s *Sharer) Limiting() bool { return !s.own.At.IsZero() }

// Step updates the limiter's rates, and publishes this instance's usage in the ledger if an update is due. The argument owned lists the
// partitions of the ledger topic that are assigned to this instance. Call Step at least once a second.
func (s *Sharer) Step(ctx context.Context, now time.Time, configured int64, owned []int32) error {
	limit := Limit(s.View, s.Mirror, configured)
	if limit <= 0 {
		s.Limiter.Set(ratelimit.Rates{}, now)
		s.own = usage{}
		return nil
	}
	due := now.Sub(s.own.At) >= publishInterval || s.own.OwnedPartitions != len(owned)
	if due {
		bytes, lastThrottled := s.Limiter.Usage()
		next := usage{At: now, OwnedPartitions: len(owned), Throttled: s.own.At.IsZero() || lastThrottled.After(s.own.At)}
		if elapsed := now.Sub(s.own.At); !s.own.At.IsZero() && elapsed > 0 {
			next.CaughtUpRate = int64(float64(bytes-s.caughtUpBytes) / elapsed.Seconds())
		}
		s.own = next
		s.caughtUpBytes = bytes
	}
	var others []usage
	for ledgerPartition := range int32(ledger.Partitions) {
		// If an instance's usage note can't be read, the instance is treated as if it had not published its usage yet.
		if u, _ := usageNote.Shared(s.View, s.noteID(ledgerPartition)); u != nil && !slices.Contains(owned, ledgerPartition) && now.Sub(u.At) < usageTTL {
			others = append(others, *u)
		}
	}
	s.Limiter.Set(share(limit, s.own, others), now)
	if !due || len(owned) == 0 || len(owned) == ledger.Partitions {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, publishInterval)
	defer cancel()
	return s.Writer.PutNotes(ctx, usageNote.New(s.noteID(slices.Min(owned)), s.own))
}
