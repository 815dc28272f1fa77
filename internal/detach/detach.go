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

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	patience = 2 * time.Minute // bounds each wait for brokers or instances
	workers  = 8               // topics, partitions or groups at a time
)

// Options holds the operator's decisions. Only Destination is required.
type Options struct {
	Destination []kgo.Opt // reaches the brokers, not a proxy

	Translate     bool     // give a topic other offsets, although it could keep them
	Rewrite       bool     // write a topic once more if the brokers show other records than Lockstep
	DiscardHidden bool     // a rewrite may delete hidden records of which there is no copy
	AsIs          bool     // readers may meet what Lockstep has hidden
	IgnoreEpochs  bool     // committed leader epochs say nothing about the offsets
	SkipGroups    []string // these keep their offsets

	// Progress is told of each step before it begins. It may be called concurrently.
	Progress func(step string)
}

// Session is one command's access to the destination.
type Session struct {
	o      Options
	run    string // see ledger.Detachment.RunID
	cl     *kgo.Client
	adm    *kadm.Client
	topics *ask.Shared
	view   *ledger.View
	writer *ledger.Writer

	acquiring turn.Turn // keeps two partitions from fencing each other in the ledger
}

// With reads the ledger, and calls f with a session that ends when f returns.
func With(ctx context.Context, o Options, f func(context.Context, *Session) error) (err error) {
	quiet := slog.New(slog.DiscardHandler)
	s := &Session{o: o, run: rand.Text(), view: ledger.NewView(ledger.ViewOptions{Client: o.Destination, Logger: quiet})}
	s.cl, err = kgo.NewClient(append(slices.Clone(o.Destination), kgo.MetadataMinAge(100*time.Millisecond))...)
	if err != nil {
		return fmt.Errorf("client for the destination: %w", err)
	}
	defer s.cl.Close()
	s.adm = kadm.NewClient(s.cl)
	s.topics = ask.Share(s.cl)
	s.writer, err = ledger.NewWriter(ledger.WriterOptions{Client: o.Destination, View: s.view, Logger: quiet})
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
		reading, cancel := transit.WithTimeout(ctx, patience)
		defer cancel()
		if err := s.view.WaitReady(reading); err != nil {
			return err
		}
		return f(ctx, s)
	})
	return g.Wait()
}

// Partitions returns all mirror partitions.
func (s *Session) Partitions() []*ledger.Partition { return s.view.All() }

func (s *Session) partitionsOf(topic string) (out []*ledger.Partition) {
	s.view.EachOf(topic, func(p *ledger.Partition) { out = append(out, p) })
	return out
}

func (s *Session) say(format string, a ...any) {
	if s.o.Progress != nil {
		s.o.Progress(fmt.Sprintf(format, a...))
	}
}

// passingError marks an error after which retry tries again.
type passingError struct{ error }

func (e passingError) Unwrap() error { return e.error }

// retry calls f until it succeeds, fails for good, or has used up the patience.
func retry(ctx context.Context, f func() error) error {
	for began := time.Now(); ; {
		err := f()
		passing := kerr.IsRetriable(err) || errors.As(err, &passingError{})
		if !passing || time.Since(began) > patience {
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
