// Package ratenote keeps a mirror's limit in bytes per second that a verb has set, and shares a limit out among the
// instances.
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
	// limitNote holds the limit in bytes per second that a verb has set.
	limitNote = ledger.Declare[int64]("rate-limit", ledger.PerMirror, "b21f172")
	// useNote holds an instance's use of the limit in bytes per second. Its id ends in the instance's lowest ledger partition.
	useNote = ledger.Declare[use]("rate-use", ledger.PerMirror, "b21f172")
)

const (
	// useLife is for how long another instance's note counts.
	useLife = 10 * time.Second
	// tellEvery is how often an instance writes its note.
	tellEvery = 2 * time.Second
)

// Writer stores notes, as a [ledger.Writer] does.
type Writer interface {
	PutNotes(ctx context.Context, notes ...*ledger.Note) error
}

// Limit returns a mirror's limit, or 0 if it has none. One that a verb has set overrides the configured one.
func Limit(v ledger.Notes, mirror string, configured int64) int64 {
	if set, _ := limitNote.Get(v, mirror); set != nil { // mirroring must not stop for a limit that can't be read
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

// use is what an instance tells the others.
type use struct {
	At   time.Time `json:"at"`
	Owns int       `json:"owns"`           // ledger partitions
	Live int64     `json:"live"`           // bytes per second for partitions that are caught up
	Held bool      `json:"held,omitempty"` // it would take more
}

// share returns the rates of one instance. All live traffic is served first, and the instances that would take more
// get equal parts of the rest. An instance that is idle thus wastes nothing.
func share(limit int64, own use, others []use) ratelimit.Rates {
	spare := limit - own.Live
	instances := int64(1)
	wanting := int64(1)
	owned := own.Owns
	for _, u := range others {
		spare -= u.Live
		instances++
		owned += u.Owns
		if u.Held {
			wanting++
		}
	}
	if owned < ledger.Partitions { // an instance has not told its use yet
		instances, wanting = instances+1, wanting+1
	}
	return ratelimit.Rates{Live: max(own.Live+spare/instances, limit/instances, 1), All: max(own.Live+spare/wanting, limit/100, 1)}
}

// Sharer keeps a limiter at this instance's share of a mirror's limit. All exported fields are required.
type Sharer struct {
	Mirror  string
	View    ledger.Notes
	Writer  Writer
	Limiter *ratelimit.Limiter

	own   use
	bytes int64 // the limiter's live bytes at own.At
}

func (s *Sharer) id(home int32) string { return fmt.Sprintf("%s/%d", s.Mirror, home) }

// Limiting reports whether the last step has found a limit. The steps may cease while there is none.
func (s *Sharer) Limiting() bool { return !s.own.At.IsZero() }

// Step sets the limiter's rates, and tells the other instances of its use if that is due. owned is this instance's
// ledger partitions. Call it at least once a second.
func (s *Sharer) Step(ctx context.Context, now time.Time, configured int64, owned []int32) error {
	limit := Limit(s.View, s.Mirror, configured)
	if limit <= 0 {
		s.Limiter.Set(ratelimit.Rates{}, now)
		s.own = use{}
		return nil
	}
	due := now.Sub(s.own.At) >= tellEvery || s.own.Owns != len(owned)
	if due {
		bytes, held := s.Limiter.Use()
		next := use{At: now, Owns: len(owned), Held: s.own.At.IsZero() || held.After(s.own.At)}
		if elapsed := now.Sub(s.own.At); !s.own.At.IsZero() && elapsed > 0 {
			next.Live = int64(float64(bytes-s.bytes) / elapsed.Seconds())
		}
		s.own = next
		s.bytes = bytes
	}
	var others []use
	for home := range int32(ledger.Partitions) {
		// An instance whose note can't be read gets the share of one that has not told its use yet.
		if u, _ := useNote.Shared(s.View, s.id(home)); u != nil && !slices.Contains(owned, home) && now.Sub(u.At) < useLife {
			others = append(others, *u)
		}
	}
	s.Limiter.Set(share(limit, s.own, others), now)
	if !due || len(owned) == 0 || len(owned) == ledger.Partitions {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, tellEvery)
	defer cancel()
	return s.Writer.PutNotes(ctx, useNote.New(s.id(slices.Min(owned)), s.own))
}
