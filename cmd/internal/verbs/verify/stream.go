package verify

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// fetchResult is the result of one Fetch request for one partition: the fetched batches, or an error.
type fetchResult struct {
	logread.Chunk
	err error
}

// fetchStream reads a partition's batches from one cluster up to a given offset, as a read_committed consumer does. It sends the next Fetch
// request while the caller is still processing the previous response.
type fetchStream struct {
	c    *cluster
	at   partkey.Key
	to   int64
	pos  int64 // offset of the next fetch
	from int64 // batches that end at or below this offset are skipped

	rest           []byte
	aborted        *protocol.AbortedTxns
	ahead          chan fetchResult // delivers the result of the fetch in progress; nil if there is none
	cancel         context.CancelFunc
	abortedBatches int64 // the number of batches skipped because their transactions were aborted
}

func (c *cluster) stream(at partkey.Key, from, to int64) *fetchStream {
	return &fetchStream{c: c, at: at, to: to, pos: from, from: from, cancel: func() {}}
}

func (s *fetchStream) next(ctx context.Context) (protocol.Batch, error) {
	for {
		b, err := s.nextBuffered()
		if b != nil || err != nil {
			return b, err
		}
		if s.pos >= s.to {
			return nil, io.EOF
		}
		if s.ahead == nil {
			s.prefetch(ctx)
		}
		got := <-s.ahead // the fetch also returns when ctx ends
		s.clearPrefetch()
		if got.err != nil {
			return nil, got.err
		}
		s.rest = got.Records
		s.aborted = protocol.NewAbortedTxns(got.Aborted)
		s.pos = got.Next
		if s.pos < s.to {
			s.prefetch(ctx)
		}
	}
}

// nextBuffered returns the next batch of the current Fetch response, or nil if the response has no more batches.
func (s *fetchStream) nextBuffered() (protocol.Batch, error) {
	for len(s.rest) > 0 {
		b, rest, err := protocol.NextBatch(s.rest)
		switch {
		case errors.Is(err, protocol.ErrPartialBatch):
			s.rest = nil
			return nil, nil
		case err != nil:
			return nil, fmt.Errorf("%s: %w", s.c.role, err)
		}
		s.rest = rest
		aborted := s.aborted.Pass(b)
		switch {
		case b.NextOffset() <= s.from:
		case aborted:
			s.abortedBatches++
		case b.IsControl(), b.NumRecords() == 0:
		default:
			b.Bare()
			return b, nil
		}
	}
	return nil, nil
}

// prefetch starts a fetch at s.pos in the background.
func (s *fetchStream) prefetch(ctx context.Context) {
	ctx, s.cancel = context.WithCancel(ctx)
	ahead := make(chan fetchResult, 1)
	at := s.at
	pos := s.pos
	to := s.to
	go func() { ahead <- s.c.fetchRetryingEmpty(ctx, at, pos, to) }()
	s.ahead = ahead
}

// emptyRetryTime is how long empty Fetch responses are retried. It is longer than a mirror needs to notice a new leader epoch.
const emptyRetryTime = 5 * time.Second

// fetchRetryingEmpty fetches the beginning of [from, to), and accepts an empty response only after retrying for emptyRetryTime. A broker's
// response is empty if the log cleaner has removed the rest of the log. But the proxy's response can also be empty for a short time, after
// the destination's leader epoch has risen. Batches that were copied under the new epoch are then hidden from clients, until the mirror
// notices the epoch and writes them again (H31).
func (c *cluster) fetchRetryingEmpty(ctx context.Context, at partkey.Key, from, to int64) fetchResult {
	for began, pauses := time.Now(), backoff.New(10*time.Millisecond, time.Second); ; {
		got := c.fetch(ctx, at, from, to)
		if got.err != nil || len(got.Records) > 0 || time.Since(began) >= emptyRetryTime {
			return got
		}
		if !pauses.Sleep(ctx) {
			return fetchResult{err: ctx.Err()}
		}
	}
}

func (s *fetchStream) clearPrefetch() {
	s.cancel()
	s.ahead = nil
	s.cancel = func() {}
}

func (s *fetchStream) skip(offset int64) {
	s.from = max(s.from, offset)
	if offset <= s.pos {
		return
	}
	s.close()
	s.rest = nil
	s.pos = offset
}

// close cancels the fetch in progress, and waits until it has returned.
func (s *fetchStream) close() {
	if s.ahead != nil {
		s.cancel()
		<-s.ahead
	}
	s.clearPrefetch()
}
