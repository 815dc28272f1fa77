package detach

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

const (
	waitTimeout = 2 * time.Minute // limits each wait for brokers or instances
	workers     = 8               // how many topics, partitions or groups are handled concurrently
)

// Options configures a detach command: how to reach the destination cluster, and which flags the operator has given. Only Destination is
// required.
type Options struct {
	Destination []kgo.Opt // must connect to the brokers, not to a proxy

	Translate bool // translate the groups' offsets even if the topic could keep its offsets
	// Rewrite allows the detach to replace a topic's log with a copy that has only the records that clients see through Lockstep.
	Rewrite       bool
	DiscardHidden bool     // allow the deletion of hidden records that exist nowhere else
	AsIs          bool     // accept that consumers at the brokers get records that Lockstep has hidden
	IgnoreEpochs  bool     // don't check committed offsets against their leader epochs
	SkipGroups    []string // groups whose committed offsets are left unchanged

	// Progress is called with a description of each step, before the step begins. It may be called concurrently.
	Progress func(step string)
}

// Session holds the connections to the destination's brokers and ledger for one run of `lockstep detach` or `lockstep recopy`. Its methods
// carry out these commands.
type Session struct {
	o      Options
	runID  string // identifies this command in the ledger, as ledger.Detachment.RunID
	cl     *kgo.Client
	adm    *kadm.Client
	topics *ask.MetadataCache
	view   *ledger.View
	writer *ledger.Writer

	// acquiring is a lock that lets only one partition at a time store its new state in the ledger during `detach --rewrite`. Concurrent
	// writes could fence each other's ledger transactions.
	acquiring ctxsync.Lock
}

// With reads the ledger, and calls f with a session that ends when f returns.
func With(ctx context.Context, o Options, f func(context.Context, *Session) error) (err error) {
	discard := slog.New(slog.DiscardHandler)
	s := &Session{o: o, runID: rand.Text(), view: ledger.NewView(ledger.ViewOptions{Client: o.Destination, Logger: discard})}
	s.cl, err = kgo.NewClient(append(slices.Clone(o.Destination), kgo.MetadataMinAge(100*time.Millisecond))...)
	if err != nil {
		return fmt.Errorf("client for the destination: %w", err)
	}
	defer s.cl.Close()
	s.adm = kadm.NewClient(s.cl)
	s.topics = ask.NewMetadataCache(s.cl)
	s.writer, err = ledger.NewWriter(ledger.WriterOptions{Client: o.Destination, View: s.view, Logger: discard})
	if err != nil {
		return err
	}
	defer s.writer.Close()
	if at, err := ledger.FindTopic(ctx, s.adm, 0); err != nil || at.Err != nil {
		return fmt.Errorf("read the destination's ledger, topic %s: %w", at.Name, errors.Join(err, at.Err))
	}
	g, ctx := errgroup.WithContext(ctx)
	following, stop := context.WithCancel(ctx)
	defer stop()
	g.Go(func() error { return s.view.Run(following) })
	g.Go(func() error {
		defer stop()
		reading, cancel := transit.WithTimeout(ctx, waitTimeout)
		defer cancel()
		if err := s.view.WaitReady(reading); err != nil {
			return err
		}
		return f(ctx, s)
	})
	return g.Wait()
}

// Partitions returns all mirrored partitions that the destination's ledger describes.
func (s *Session) Partitions() []*ledger.Partition { return s.view.All() }

func (s *Session) partitionsOf(topic string) (out []*ledger.Partition) {
	s.view.EachOf(topic, func(p *ledger.Partition) { out = append(out, p) })
	return out
}

func (s *Session) reportProgress(format string, a ...any) {
	if s.o.Progress != nil {
		s.o.Progress(fmt.Sprintf(format, a...))
	}
}

// retriableError wraps an error to mark it as temporary, so that the function retry repeats the failed call.
type retriableError struct{ error }

func (e retriableError) Unwrap() error { return e.error }

// retry calls f until it succeeds, returns an error that is not retriable, or waitTimeout has passed.
func retry(ctx context.Context, f func() error) error {
	for began := time.Now(); ; {
		err := f()
		retriable := kerr.IsRetriable(err) || errors.As(err, &retriableError{})
		if !retriable || time.Since(began) > waitTimeout {
			return err
		}
		if !backoff.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// inParallel calls f for each item, and returns the first error.
func inParallel[T any](ctx context.Context, items []T, f func(context.Context, int, T) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(workers)
	for i, item := range items {
		g.Go(func() error { return f(ctx, i, item) })
	}
	return g.Wait()
}
