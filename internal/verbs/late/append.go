package late

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/verbs/writeback"
)

// Appender says how late records are appended.
type Appender struct {
	Destination []kgo.Opt
	// Compacted allows topics in which a late record replaces a newer one.
	Compacted bool
	// Named are the topics that the operator has named. Only such a topic is filled if it was never mirrored.
	Named []string
	// Done is called for each range that could be read, with the number of records that are committed.
	Done func(g Range, records int64)
}

// refusal keeps a partition's records from being appended. Nothing has been written for it.
type refusal struct{ error }

func (r *refusal) Unwrap() error { return r.error }

// target is a topic of the destination.
type target struct {
	partitions int
	compacted  bool
	err        error
}

// Append appends the selected late records, and returns the ranges that it could not finish.
func (s *Source) Append(ctx context.Context, a Appender) (bad []Range, _ error) {
	ranges, err := s.Ranges(ctx)
	if err != nil {
		return nil, err
	}
	targets, err := a.targets(ctx, ranges)
	if err != nil {
		return nil, err
	}
	var usable []string
	for name, t := range targets {
		if t.err == nil {
			usable = append(usable, name)
		}
	}
	var w *writeback.Writer
	var last error
	defer func() {
		if w != nil {
			w.Close()
		}
	}()
	return s.Walk(ctx, func() (err error) {
		if errors.Is(last, writeback.ErrFenced) {
			return last // two runs would take turns at fencing each other
		}
		if w != nil {
			w.Close()
		}
		w, err = writeback.New(ctx, a.Destination, s.View, usable, true)
		return err
	}, func(g Range) error {
		var n int64
		t, known := targets[g.Topic]
		switch why := a.refuses(g, t); {
		case !known: // it had nothing to append a moment ago
			last = nil
		case why != nil:
			last = s.Each(ctx, g, func(*kgo.Record) error { return &refusal{why} }) // markers and aborted records don't count
		default:
			n, last = s.append(ctx, w, g)
		}
		a.Done(g, n)
		return last
	})
}

// targets describes the destination's topics for which the source has something.
func (a *Appender) targets(ctx context.Context, ranges []Range) (map[string]target, error) {
	out := map[string]target{}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, g := range ranges {
		if _, ok := out[g.Topic]; !ok && (g.From < g.To || g.Gone > 0) {
			out[g.Topic] = target{err: kerr.UnknownTopicOrPartition}
			req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: g.Topic})
		}
	}
	if len(out) == 0 {
		return out, nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	cl, err := kgo.NewClient(a.Destination...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	meta, err := kadm.NewClient(cl).Metadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("the destination does not answer: %w", err)
	}
	resp, err := req.RequestWith(ctx, cl) // kadm would fail all topics for one that the user may not describe
	if err != nil {
		return nil, fmt.Errorf("read the configs of the destination's topics: %w", err)
	}
	for _, r := range resp.Resources {
		out[r.ResourceName] = target{
			partitions: len(meta.Topics[r.ResourceName].Partitions), err: kerr.ErrorForCode(r.ErrorCode),
			compacted: slices.ContainsFunc(r.Configs, func(c kmsg.DescribeConfigsResponseResourceConfig) bool {
				return c.Name == "cleanup.policy" && c.Value != nil && strings.Contains(*c.Value, "compact")
			}),
		}
	}
	return out, nil
}

func (a *Appender) refuses(g Range, t target) error {
	const tool = "kafka-topics.sh --bootstrap-server LOCKSTEP --%s --topic %s --partitions %d"
	again := "`lockstep late append --topic " + g.Topic
	switch {
	case errors.Is(t.err, kerr.UnknownTopicOrPartition):
		return fmt.Errorf("this cluster has no such topic: create it with "+tool+", and run %s`", "create", g.Topic, g.partitions, again)
	case t.err != nil:
		return fmt.Errorf("the topic's configs can't be read on the destination: %w", t.err)
	case int(g.Partition) >= t.partitions:
		return fmt.Errorf("the topic has no such partition here: add it with "+tool+", and run %s`", "alter", g.Topic, g.partitions, again)
	case g.here == nil && !slices.Contains(a.Named, g.Topic):
		return fmt.Errorf("the topic was never mirrored, so the one here may be unrelated. To append to it all the same, run %s`", again)
	case t.compacted && !a.Compacted:
		return fmt.Errorf("%w. If that is what you want, run %s --compacted`", writeback.ErrCompacted, again)
	}
	return nil
}

// append appends a range's records to their partition here, and returns how many are committed. Each transaction also
// notes how far it goes, so the next run neither repeats nor skips a record. The range must be younger than w.
func (s *Source) append(ctx context.Context, w *writeback.Writer, g Range) (n int64, err error) {
	if g.From >= g.To && g.Gone == 0 {
		return 0, nil
	}
	commit := func(next int64) error {
		total := n + w.Pending()
		note, err := g.progress(next, g.Appended+total)
		if err == nil {
			err = w.Commit(ctx, note)
		}
		if err != nil {
			return fmt.Errorf("append to %s: %w", partkey.Of(g.Topic, g.Partition), err)
		}
		n = total
		return nil
	}
	err = s.Each(ctx, g, func(r *kgo.Record) error {
		if full, err := w.Add(g.here, r); !full {
			return err
		}
		return commit(r.Offset + 1)
	})
	if err == nil {
		err = commit(g.To)
	}
	return n, err
}
