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

// chunk is a Fetch answer of one partition.
type chunk struct {
	logread.Chunk
	err error
}

// partStream reads a partition of one side, read_committed, up to an offset. One
// answer is fetched ahead.
type partStream struct {
	c    *cluster
	at   partkey.Key
	to   int64
	pos  int64 // offset of the next fetch
	from int64 // batches that end at or below this offset are skipped

	rest    []byte
	aborted *protocol.AbortedTxns
	ahead   chan chunk // nil: no fetch under way
	cancel  context.CancelFunc
	dropped int64 // batches of aborted transactions
}

func (c *cluster) stream(at partkey.Key, from, to int64) *partStream {
	return &partStream{c: c, at: at, to: to, pos: from, from: from, cancel: func() {}}
}

func (s *partStream) next(ctx context.Context) (protocol.Batch, error) {
	for {
		b, err := s.take()
		if b != nil || err != nil {
			return b, err
		}
		if s.pos >= s.to {
			return nil, io.EOF
		}
		if s.ahead == nil {
			s.fetch(ctx)
		}
		got := <-s.ahead // ends with ctx
		s.stop()
		if got.err != nil {
			return nil, got.err
		}
		s.rest = got.Records
		s.aborted = protocol.NewAbortedTxns(got.Aborted)
		s.pos = got.Next
		if s.pos < s.to {
			s.fetch(ctx)
		}
	}
}

// take returns the next batch of the current answer, or nil.
func (s *partStream) take() (protocol.Batch, error) {
	for len(s.rest) > 0 {
		b, rest, err := protocol.NextBatch(s.rest)
		switch {
		case errors.Is(err, protocol.ErrPartialBatch):
			s.rest = nil
			return nil, nil
		case err != nil:
			return nil, fmt.Errorf("%s: %w", s.c.what, err)
		}
		s.rest = rest
		aborted := s.aborted.Pass(b)
		switch {
		case b.NextOffset() <= s.from:
		case aborted:
			s.dropped++
		case b.IsControl(), b.NumRecords() == 0:
		default:
			b.Bare()
			return b, nil
		}
	}
	return nil, nil
}

// fetch starts to fetch at pos in the background.
func (s *partStream) fetch(ctx context.Context) {
	ctx, s.cancel = context.WithCancel(ctx)
	ahead := make(chan chunk, 1)
	at := s.at
	pos := s.pos
	to := s.to
	go func() { ahead <- s.c.fetchPatiently(ctx, at, pos, to) }()
	s.ahead = ahead
}

// emptyFor outlasts the time that a mirror takes to notice a new leader epoch.
const emptyFor = 5 * time.Second

// fetchPatiently believes an empty answer only if it stays empty. A broker gives one where the cleaner has removed the rest
// of the log. But the proxy also gives one for records that it has confirmed and must write again (H31).
func (c *cluster) fetchPatiently(ctx context.Context, at partkey.Key, from, to int64) chunk {
	for began, pauses := time.Now(), backoff.New(10*time.Millisecond, time.Second); ; {
		got := c.fetch(ctx, at, from, to)
		if got.err != nil || len(got.Records) > 0 || time.Since(began) >= emptyFor {
			return got
		}
		if !pauses.Sleep(ctx) {
			return chunk{err: ctx.Err()}
		}
	}
}

func (s *partStream) stop() {
	s.cancel()
	s.ahead = nil
	s.cancel = func() {}
}

func (s *partStream) skip(offset int64) {
	s.from = max(s.from, offset)
	if offset <= s.pos {
		return
	}
	s.close()
	s.rest = nil
	s.pos = offset
}

// close waits for the fetch under way.
func (s *partStream) close() {
	if s.ahead != nil {
		s.cancel()
		<-s.ahead
	}
	s.stop()
}
