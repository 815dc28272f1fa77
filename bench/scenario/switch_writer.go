package scenario

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
)

// writerPause lies between two turns of a writer. It is far shorter than the time between two checkpoints.
const writerPause = 200 * time.Millisecond

// writer is an idempotent producer that gives each of some partitions a record in every turn.
type writer struct {
	end func()

	mu      sync.Mutex
	turns   int
	longest time.Duration // of the turns since mark
	first   time.Time     // of the acknowledgements since mark
	astray  int           // counts the records whose offset doesn't follow the one before
	err     error
}

// startWriter returns after its first turn. The records only name the partitions.
func startWriter(ctx context.Context, addr string, to []*kgo.Record, more ...kgo.Opt) (*writer, error) {
	return startPaced(ctx, writerPause, addr, to, more...)
}

func startPaced(ctx context.Context, pause time.Duration, addr string, to []*kgo.Record, more ...kgo.Opt) (*writer, error) {
	cl, err := plainProducer(addr, more...)
	if err != nil {
		return nil, err
	}
	w := &writer{}
	writing, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	w.end = func() { stop(); cl.Close(); running.Wait() }
	running.Go(func() {
		for next := make([]int64, len(to)); writing.Err() == nil; _ = lab.Sleep(writing, pause) {
			w.turn(writing, cl, to, next)
		}
	})
	if err := w.await(ctx, 1); err != nil {
		w.end()
		return nil, err
	}
	return w, nil
}

func (w *writer) turn(ctx context.Context, cl *kgo.Client, to []*kgo.Record, next []int64) {
	began := time.Now()
	var answers sync.WaitGroup
	answers.Add(len(to))
	for i, r := range to {
		cl.Produce(ctx, &kgo.Record{Topic: r.Topic, Partition: r.Partition, Value: make([]byte, 100)}, func(r *kgo.Record, err error) {
			defer answers.Done()
			w.mu.Lock()
			defer w.mu.Unlock()
			switch {
			case err != nil:
				w.err = fmt.Errorf("write to %s-%d: %w", r.Topic, r.Partition, err)
				return
			case next[i] > 0 && r.Offset != next[i]:
				w.astray++
			}
			next[i] = r.Offset + 1
			if w.first.IsZero() {
				w.first = time.Now()
			}
		})
	}
	answers.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.turns, w.longest = w.turns+1, max(w.longest, time.Since(began))
}

func (w *writer) mark() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.longest, w.first = 0, time.Time{}
}

// await returns when so many more turns have ended.
func (w *writer) await(ctx context.Context, turns int) error {
	for until := -1; ; {
		w.mu.Lock()
		if until < 0 {
			until = w.turns + turns
		}
		done, err := w.turns >= until, w.err
		w.mu.Unlock()
		if done || err != nil {
			return err
		}
		if err := lab.Sleep(ctx, 20*time.Millisecond); err != nil {
			return fmt.Errorf("the producer does not get on: %w", err)
		}
	}
}

// through switches to a site, and returns the writer's longest turn. It fails if a record is lost or doubled.
func (w *writer) through(ctx context.Context, s *peer.Sites, to string) (r peer.Attempt, longest time.Duration, err error) {
	if err := s.AwaitReady(ctx, to); err != nil {
		return r, 0, err
	}
	w.mark()
	r, err = s.Switch(ctx, to)
	if err == nil {
		err = r.Err()
	}
	if err == nil {
		err = w.await(ctx, 2)
	}
	longest, astray := w.gap()
	return r, longest, cmp.Or(err, astray)
}

// gap returns the longest turn since mark. It fails if a record is lost or doubled.
func (w *writer) gap() (time.Duration, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.astray > 0 {
		return w.longest, fmt.Errorf("the offsets of %s don't follow those before them", plural(w.astray, "record"))
	}
	return w.longest, nil
}
