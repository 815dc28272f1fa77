package reporter

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

const (
	// maxProducersPerWrite is the approximate limit on the number of producers whose batch headers go into one journal write.
	maxProducersPerWrite = 1000
	// headersTimeout is how long mirroring waits while the headers of producers' batches can't be stored on the destination. The headers
	// are needed to recognise a retry after a failover. The timeout is longer than a leader election takes. After it, mirroring goes on
	// without the headers, because not copying the records at all would be worse.
	headersTimeout = 15 * time.Second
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
	r.o.Journal.Read(func(s *zeroloss.State) { all = s.SavedHeaders(k, history) })
	return all
}

// sendHeaders stores the headers of idempotent producers' batches on the destination, in the zero-loss journal, and then lets the mirror
// copy the batches. So if the copy has a batch, a retry of that batch can be recognised after a failover. sendHeaders runs until ctx ends.
func (r *Reporter) sendHeaders(ctx context.Context) {
	var ahead *journal.AheadWriter
	for ctxsync.Wait(ctx, r.observedWake) {
		parts, reports := r.unsentHeaders()
		var err error
		if ahead == nil {
			ahead, err = r.o.Journal.NewAheadWriter()
		}
		if err == nil && len(reports) > 0 {
			err = ahead.Write(ctx, zeroloss.Entry{Progress: reports})
		}
		r.finishHeadersWrite(parts, reports, err)
		if err != nil {
			backoff.Sleep(ctx, retryPause)
		}
	}
	if ahead != nil {
		ahead.Close()
	}
}

// unsentHeaders collects the headers of producers' batches that sendHeaders must store before the batches may be copied. It also returns
// the partitions that they belong to.
func (r *Reporter) unsentHeaders() (parts []*engine.Partition, reports []zeroloss.Progress) {
	r.mu.Lock()
	due := r.observed
	r.observed = partitionSet{}
	r.mu.Unlock()
	size := 0
	for p := range due {
		if size >= maxProducersPerWrite {
			r.Observed(p)
		} else if m, ok := p.UnsentHeaders(); ok {
			parts = append(parts, p)
			reports = append(reports, m)
			size = size + 1 + len(m.Headers.Producers)
		}
	}
	return parts, reports
}

func (r *Reporter) finishHeadersWrite(parts []*engine.Partition, reports []zeroloss.Progress, err error) {
	r.mu.Lock()
	if err == nil && len(parts) > 0 {
		r.headersFailingSince = time.Time{}
	} else if err != nil && r.headersFailingSince.IsZero() {
		r.headersFailingSince = time.Now()
		r.o.Logger.Debug("the journal has not taken the headers of batches", "err", err)
	}
	waive := time.Since(r.headersFailingSince) > headersTimeout
	r.mu.Unlock()
	for i, p := range parts {
		if err == nil {
			p.HeadersStored()
		} else {
			p.HeadersFailed(reports[i], waive)
		}
	}
}
