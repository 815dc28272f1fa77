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

// reachability tracks whether a mirror's source cluster responds to requests. While it doesn't, reachability holds the error and the time
// of the last response, for status reports and failovers.
type reachability struct {
	mu           sync.Mutex
	lastResponse time.Time // if the source has never responded, the time of the first failure
	why          string    // the last error; empty while the source responds
	alive        bool      // the error shows that a server responds at the source's address
}

// update stores the result of a request to the source. fetched is the time of the last Fetch response.
func (r *reachability) update(err error, fetched time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil:
		r.lastResponse = time.Now()
		r.why = ""
		return
	case fetched.After(r.lastResponse):
		r.lastResponse = fetched
	case r.lastResponse.IsZero():
		r.lastResponse = time.Now()
	}
	r.why = err.Error()
	_, fromBroker := errors.AsType[*kerr.Error](err)
	refused := fromBroker && !kerr.IsRetriable(err)
	// A broker's non-retriable error shows that a server responds at the address. So does a failure of TLS or of the login.
	r.alive = refused || slices.Contains([]string{"tls_mismatch", "certificate", "credentials", "sasl_mechanism"}, kconn.Name(err))
}

func (r *reachability) cause() (why string, alive bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.why, r.why != "" && r.alive
}

func (r *reachability) unreachableSince() (since time.Time, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.why == "" {
		return time.Time{}, ""
	}
	return r.lastResponse.UTC(), r.why
}

// updateReachability stores whether the source has responded to a request, and updates the metric.
func (s *runningMirror) updateReachability(err error) {
	var fetched time.Time
	if err != nil {
		for _, p := range s.engine.All() {
			if at := p.Status().LastFetch; at.After(fetched) {
				fetched = at
			}
		}
	}
	s.reachability.update(err, fetched)
	s.m.metrics.setSourceUp(s.o.Name, err == nil)
}

// SourceAway reports on a source that doesn't respond now. It returns when this instance got the source's last response, and the error. The
// time is zero if the source responds, or if this instance has no such mirror.
func (m *Manager) SourceAway(mirror string) (since time.Time, why string) {
	if s := m.mirrorByName(mirror); s != nil {
		since, why = s.reachability.unreachableSince()
	}
	return since, why
}

// SourceEnd returns the last known end offset of a partition on the source, or -1. current reports whether the source has just confirmed
// the offset. Only the instance that mirrors a partition knows this offset. responsible is true if this instance is, or may be, that
// instance.
func (m *Manager) SourceEnd(r *ledger.PartitionState) (end int64, current, responsible bool) {
	s := m.mirrorByName(r.Mirror)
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

const probeTimeout = 3 * time.Second

// probeLags requests the source's end offsets for the partitions that send no Fetch requests. These are paused and failed partitions, and
// partitions that wait for the destination. probeLags also detects a dead source well before the metadata poller has used up its retries.
func (s *runningMirror) probeLags(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		backoff.Sleep(ctx, fault.Pause(failures, engine.ProbeEvery, fault.PauseMax))
		parts, states := s.engine.NeedingProbe()
		if len(parts) == 0 {
			failures = 0
			continue
		}
		ends := s.fetchHighWatermarks(ctx, states, failover.SourceTimeouts{Total: probeTimeout, DialAfter: engine.ProbeEvery / 2})
		for _, p := range parts {
			p.SetSourceEnd(ends)
		}
		if ends.Err == nil {
			failures = 0
			continue
		}
		failures++
		// If the source is already marked as unreachable, keep that error. This probe has a very short timeout, so its own error says less
		// about the cause.
		if since, _ := s.reachability.unreachableSince(); since.IsZero() && ctx.Err() == nil {
			s.updateReachability(ends.Err)
		}
	}
}
