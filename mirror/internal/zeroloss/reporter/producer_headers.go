package reporter

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

const (
	// headersEach is about the most producers in one write.
	headersEach = 1000
	// headersPatience outlasts the election of the journal's leader. After it, mirroring without the headers is safer than none.
	headersPatience = 15 * time.Second
)

// Observed implements [engine.Journal].
func (r *Reporter) Observed(p *engine.Partition) {
	r.mu.Lock()
	r.observed[p] = struct{}{}
	r.mu.Unlock()
	r.observedWake.Wake()
}

// Written implements [engine.Journal].
func (r *Reporter) Written(k partkey.Key, history string) (all producers.Set) {
	r.o.Journal.Read(func(s *zeroloss.State) { all = s.Written(k, history) })
	return all
}

// sendHeaders lets batches go on once the journal has their headers, until ctx ends.
func (r *Reporter) sendHeaders(ctx context.Context) {
	var ahead *journal.Ahead
	for turn.Wait(ctx, r.observedWake) {
		parts, marks := r.unsent()
		var err error
		if ahead == nil {
			ahead, err = r.o.Journal.NewAhead()
		}
		if err == nil && len(marks) > 0 {
			err = ahead.Write(ctx, zeroloss.Entry{Marks: marks})
		}
		r.wroteHeaders(parts, marks, err)
		if err != nil {
			backoff.Sleep(ctx, againAfter)
		}
	}
	if ahead != nil {
		ahead.Close()
	}
}

// unsent returns the next write.
func (r *Reporter) unsent() (parts []*engine.Partition, marks []zeroloss.Mark) {
	r.mu.Lock()
	due := r.observed
	r.observed = set{}
	r.mu.Unlock()
	size := 0
	for p := range due {
		if size >= headersEach {
			r.Observed(p)
		} else if m, ok := p.UnsentHeaders(); ok {
			parts = append(parts, p)
			marks = append(marks, m)
			size = size + 1 + len(m.Headers.Producers)
		}
	}
	return parts, marks
}

func (r *Reporter) wroteHeaders(parts []*engine.Partition, marks []zeroloss.Mark, err error) {
	r.mu.Lock()
	if err == nil && len(parts) > 0 {
		r.headersFail = time.Time{}
	} else if err != nil && r.headersFail.IsZero() {
		r.headersFail = time.Now()
		r.o.Logger.Debug("the journal has not taken the headers of batches", "err", err)
	}
	waive := time.Since(r.headersFail) > headersPatience
	r.mu.Unlock()
	for i, p := range parts {
		if err == nil {
			p.HeadersStored()
		} else {
			p.HeadersFailed(marks[i], waive)
		}
	}
}
