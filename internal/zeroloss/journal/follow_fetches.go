package journal

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// With one Fetch at a time, a record that is written just after a response waits a whole round trip for the next Fetch. But each record of
// the journal is a batch of its own, so the offsets of the coming batches are known. While somebody waits for the journal, the follower
// therefore pipelines its requests: one for the next offset, one for the offset after that, and so on. A broker handles a connection's
// requests in order, so each request begins to wait for its record as soon as the previous one has got its own.

const (
	// The pipeline begins with minFetches requests, because a protected write adds two records: its producer's header, and the progress
	// report. It grows to at most maxFetches.
	minFetches = 2
	maxFetches = 8
	// minFetchInterval is the least time between two pipelined requests. It limits their cost to the broker.
	minFetchInterval = time.Millisecond
	// pipelinedWait is the maximum wait of a request that is sent behind another. All those waits together stay below fetchMaxWait.
	pipelinedWait = fetchMaxWait / maxFetches
	// idlePause is the pause after a response with records, if nobody waits for the journal. Without it, every instance would send a Fetch
	// for each record.
	idlePause = 10 * time.Millisecond
)

// Prefetch says that somebody waits for a new entry, so that the Journal fetches it as early as possible. The caller must call it again
// after each change of the state that doesn't end its wait. Prefetch doesn't block and takes no lock.
func (j *Journal) Prefetch() { ctxsync.Wake(j.awaited) }

// fetch is one Fetch request for the journal.
type fetch struct {
	from   int64
	sentAt time.Time
	done   chan struct{} // closed when the following fields are set
	took   time.Duration
	answer *kmsg.FetchResponseTopicPartition
	err    error
}

// fetchPipeline has the requests whose responses the follower has not handled yet.
type fetchPipeline struct {
	leader  *leader
	running sync.WaitGroup
	sent    []*fetch // the oldest is first
	depth   int      // how many requests the traffic needs
	awaited bool     // Prefetch was called after the last response
	// draining says that a request has not got its record. The requests behind it then ask for offsets beyond the log's end.
	draining bool
}

// follow applies the journal's new records as they are written, until a request fails.
func (f *follower) follow(ctx context.Context, l *leader) error {
	p := &fetchPipeline{leader: l, depth: minFetches}
	defer p.running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for {
		sendDue := p.sendDue(ctx, f.next)
		select {
		case <-sendDue:
		case <-f.j.awaited:
			p.awaited = true
		case <-p.sent[0].done:
			err := f.handleOldest(ctx, p)
			if err != nil {
				return err
			}
		}
	}
}

// sendDue sends the requests that are due, of which one is always in flight afterwards. next is the first offset that the state lacks. The
// result tells when a further request is due, and is nil if that doesn't depend on time.
func (p *fetchPipeline) sendDue(ctx context.Context, next int64) <-chan time.Time {
	if len(p.sent) == 0 {
		p.draining = false
		p.send(ctx, next, fetchMaxWait)
	}
	// If records come faster than requests, no request waits at the broker. Evenly spread requests then keep a record's wait short.
	interval := max(p.leader.roundTrip/maxFetches, minFetchInterval)
	depth := min(p.depth, 1+int(p.leader.roundTrip/interval))
	for p.awaited && !p.draining && len(p.sent) < depth {
		last := p.sent[len(p.sent)-1]
		early := interval - time.Since(last.sentAt)
		if early > 0 {
			return time.After(early)
		}
		p.send(ctx, max(last.from+1, next), pipelinedWait)
	}
	return nil
}

func (p *fetchPipeline) send(ctx context.Context, from int64, wait time.Duration) {
	x := &fetch{from: from, sentAt: time.Now(), done: make(chan struct{})}
	timeout := fetchMaxWait + time.Duration(len(p.sent))*pipelinedWait + requestTimeout
	p.sent = append(p.sent, x)
	// The goroutines may send their requests in another order. The broker then refuses an offset, and handleOldest drains the pipeline.
	p.running.Go(func() {
		defer close(x.done)
		ctx, cancel := transit.WithTimeout(ctx, timeout)
		defer cancel()
		x.answer, x.err = logread.Fetch(ctx, p.leader.broker, logread.Query{Target: p.leader.target, MaxBytes: fetchBytes, MaxWait: wait}, from)
		x.took = time.Since(x.sentAt)
	})
}

// handleOldest takes the response to the pipeline's oldest request.
func (f *follower) handleOldest(ctx context.Context, p *fetchPipeline) error {
	x := p.sent[0]
	p.sent = p.sent[1:]
	had := f.next
	leavesGap := x.from > had
	if leavesGap && (x.err == nil || errors.Is(x.err, kerr.OffsetOutOfRange)) {
		// An earlier request has not got its record. This response may have later records, which must not be applied before that one.
		p.draining = true
		p.depth = minFetches
		return nil
	}
	if x.err != nil {
		return x.err
	}
	p.leader.observe(x.took)
	// The response may end all waits. Whoever still waits afterwards calls Prefetch again.
	p.awaited = false
	select {
	case <-f.j.awaited:
	default:
	}
	err := f.applyResponse(x.answer, x.sentAt)
	if err != nil {
		return err
	}
	if f.next > had+1 {
		p.depth = min(p.depth+1, maxFetches) // A record has waited for this request.
	}
	caughtUp := f.next > had && f.next >= x.answer.HighWatermark
	if caughtUp && len(p.sent) == 0 {
		p.depth = minFetches
		select {
		case <-f.j.awaited:
			p.awaited = true
		case <-time.After(idlePause):
		case <-ctx.Done():
		}
	}
	return nil
}
