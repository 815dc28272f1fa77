package mirror

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// reach tracks whether a mirror's source answers.
type reach struct {
	mu    sync.Mutex
	heard time.Time // the last answer, or the first failure if there never was one
	why   string    // empty while the source answers
	alive bool      // the error shows that something answers at the source's address
}

// tell records the result of a request. fetched is the time of the last answer to a fetch.
func (r *reach) tell(err error, fetched time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil:
		r.heard = time.Now()
		r.why = ""
		return
	case fetched.After(r.heard):
		r.heard = fetched
	case r.heard.IsZero():
		r.heard = time.Now()
	}
	r.why = err.Error()
	_, answered := errors.AsType[*kerr.Error](err)
	refused := answered && !kerr.IsRetriable(err)
	// A broker's lasting refusal shows that something is at the address, and so does a failure of TLS or of the login.
	r.alive = refused || slices.Contains([]string{"tls_mismatch", "certificate", "credentials", "sasl_mechanism"}, kconn.Name(err))
}

func (r *reach) cause() (why string, alive bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.why, r.why != "" && r.alive
}

func (r *reach) away() (since time.Time, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.why == "" {
		return time.Time{}, ""
	}
	return r.heard.UTC(), r.why
}

// reached notes whether the source has answered.
func (s *source) reached(err error) {
	var fetched time.Time
	if err != nil {
		for _, p := range s.engine.All() {
			if at := p.Status().LastFetch; at.After(fetched) {
				fetched = at
			}
		}
	}
	s.reach.tell(err, fetched)
	s.m.metrics.sourceUp(s.o.Name, err == nil)
}

// SourceAway returns when this instance last heard a source that doesn't answer
// now, and the error. The time is zero if the source answers, or if this
// instance has no such mirror.
func (m *Manager) SourceAway(mirror string) (since time.Time, why string) {
	if s := m.source(mirror); s != nil {
		since, why = s.reach.away()
	}
	return since, why
}

// SourceEnd returns the last known end of a partition's source, or -1. current reports whether the source has just
// confirmed it, and here whether this instance is responsible for measuring it.
func (m *Manager) SourceEnd(r *ledger.PartitionState) (end int64, current, here bool) {
	s := m.source(r.Mirror)
	if s == nil {
		return -1, false, false
	}
	p := s.engine.Partition(r.Topic, r.Partition)
	if p == nil {
		return -1, false, !m.owner.Healthy() || m.owned.Has(ledger.PartitionOf(r.Topic, r.Partition))
	}
	end, current = p.SourceEnd()
	return end, current, true
}

const probeSilence = 3 * time.Second

// probeLags asks the source for the ends of partitions that don't fetch: paused
// and failed ones, and those that wait for the destination. It also notices a
// dead source well before the metadata poller's retries run out.
func (s *source) probeLags(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		backoff.Sleep(ctx, fault.Pause(failures, engine.ProbeEvery, fault.PauseMax))
		parts, recs := s.engine.NeedingProbe()
		if len(parts) == 0 {
			failures = 0
			continue
		}
		ends := s.askHigh(ctx, recs, failover.Patience{Silence: probeSilence, Knock: engine.ProbeEvery / 2})
		for _, p := range parts {
			p.SetSourceEnd(ends)
		}
		if ends.Err == nil {
			failures = 0
			continue
		}
		failures++
		// An earlier error has had more time, and names the cause better.
		if since, _ := s.reach.away(); since.IsZero() && ctx.Err() == nil {
			s.reached(ends.Err)
		}
	}
}
