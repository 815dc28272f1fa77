package verify

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Run compares the two clusters. It returns an error if it could compare nothing, if ctx ended, or if it couldn't write
// the resume file. The report then holds the results so far. Errors of single partitions appear only in the report.
func Run(ctx context.Context, o Options) (Report, error) {
	if err := o.check(); err != nil {
		return Report{Outcome: Failed}, err
	}
	r := &run{o: o, began: time.Now()}
	if o.Rate > 0 {
		r.limit = rate.NewLimiter(rate.Limit(o.Rate), max(o.Rate, 1))
	}
	src, err := r.connect("source", o.Source)
	if err != nil {
		return Report{Outcome: Failed}, err
	}
	defer src.cl.Close()
	dst, err := r.connect("destination", o.Destination)
	if err != nil {
		return Report{Outcome: Failed}, err
	}
	defer dst.cl.Close()
	r.src = src
	r.dst = dst
	err = r.run(ctx)
	return r.finish(), err
}

type run struct {
	o        Options
	began    time.Time
	limit    *rate.Limiter
	src, dst *cluster
	keeper   *keeper
	known    *knownLedger // see ledger
	report   Report

	partitions []*PartitionReport

	mu       sync.Mutex
	progress Progress
	told     time.Time
}

func (r *run) connect(what string, opts []kgo.Opt) (*cluster, error) {
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, fmt.Errorf("client of the %s: %w", what, err)
	}
	c := &cluster{
		what:     what,
		cl:       cl,
		adm:      kadm.NewClient(cl),
		leaders:  ask.NewMetadataCache(cl),
		limit:    r.limit,
		maxBytes: answerBytes,
		patience: r.o.Patience,
		read:     r.readBytes,
	}
	if r.o.Rate > 0 {
		c.maxBytes = int32(min(answerBytes, r.o.Rate))
	}
	return c, nil
}

func (r *run) run(ctx context.Context) error {
	var err error
	r.report.Source, err = r.src.id(ctx)
	if err != nil {
		return err
	}
	r.report.Destination, err = r.dst.id(ctx)
	if err != nil {
		return err
	}
	if id := r.report.Source; id != "" && id == r.report.Destination {
		return fmt.Errorf("both addresses lead to cluster %s, so a comparison would say nothing: "+
			"use a listener that is no front as the destination", id)
	}
	r.keeper, err = openState(r.o.Resume, r.report.Source, r.report.Destination)
	if err != nil {
		return err
	}
	parts, err := r.plan(ctx)
	if err != nil {
		return err
	}
	r.omit(ctx, parts)
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(r.o.Parallel)
	for _, p := range parts {
		g.Go(func() error {
			p.compare(gctx)
			r.done(p)
			return gctx.Err()
		})
	}
	return errors.Join(g.Wait(), r.keeper.save())
}

// plan lists the partitions with their starts and ends. Unless CaughtUp is set, it reads the destination's ends first,
// so that the source must have every record below them.
func (r *run) plan(ctx context.Context) ([]*partition, error) {
	srcTopics, err := r.src.topics(ctx, r.o.Topics...)
	if err != nil {
		return nil, err
	}
	names := r.o.Topics
	if len(names) == 0 {
		for _, t := range srcTopics.Topics {
			if r.o.Match(t.Topic, t.IsInternal) {
				names = append(names, t.Topic)
			}
		}
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) == 0 {
		return nil, errors.New("the source has no topic that is selected")
	}
	dstTopics, err := r.dst.topics(ctx, names...)
	if err != nil {
		return nil, err
	}
	var both []string
	var missing []error
	for _, n := range names {
		s := srcTopics.Topic(n)
		d := dstTopics.Topic(n)
		switch {
		case s.Err != nil || len(s.Partitions) == 0:
			missing = append(missing, fmt.Errorf("topic %s on the source: %w", n, orMissing(s.Err)))
			r.add(PartitionReport{Topic: n, Partition: -1, Outcome: Failed, Error: fmt.Sprintf("the source: %v", orMissing(s.Err))})
			continue
		case errors.Is(d.Err, kerr.TopicAuthorizationFailed):
			r.add(PartitionReport{Topic: n, Partition: -1, Outcome: Failed, Error: fmt.Sprintf("the destination: %v", d.Err)})
			continue
		case d.Err != nil || len(d.Partitions) == 0:
			r.lacks(ctx, Difference{Kind: KindTopic, Topic: n, Partition: -1, Detail: fmt.Sprintf("the destination: %v", orMissing(d.Err))})
			continue
		}
		both = append(both, n)
	}
	if len(missing) == len(names) {
		r.partitions = nil
		return nil, errors.Join(missing...)
	}
	both = r.begun(ctx, both, dstTopics)
	if len(both) == 0 {
		return nil, nil
	}
	srcConfigs := r.src.configs(ctx, both)
	dstConfigs := r.dst.configs(ctx, both)
	var starts, ends [2]ask.ListedOffsets
	order := []side{onDestination, onSource}
	if r.o.CaughtUp {
		slices.Reverse(order) // gives the destination time to reach the source's end
	}
	for _, s := range order {
		c := r.src
		if s == onDestination {
			c = r.dst
		}
		starts[s], ends[s], err = c.ends(ctx, both)
		if err != nil {
			return nil, err
		}
	}
	var parts []*partition
	for _, n := range both {
		s := srcTopics.Topic(n)
		d := dstTopics.Topic(n)
		for _, id := range union(s.Partitions, d.Partitions) {
			at := partkey.Of(n, id)
			_, onS := s.Partitions[id]
			_, onD := d.Partitions[id]
			if !onD {
				r.lacks(ctx, Difference{Kind: KindPartition, Topic: n, Partition: id, Detail: "it is on the source only"})
				continue
			}
			if !onS {
				r.add(PartitionReport{Topic: n, Partition: id, Outcome: Different, Difference: &Difference{
					Kind: KindPartition, Topic: n, Partition: id, Detail: "it is on the destination only",
				}})
				continue
			}
			p := &partition{
				at:       at,
				maxKeys:  r.o.MaxKeys,
				caughtUp: r.o.CaughtUp,
				newest:   r.o.Newest,
				report:   r.add(PartitionReport{Topic: n, Partition: id}),
			}
			p.src = half{c: r.src, configs: srcConfigs[n]}
			p.dst = half{c: r.dst, configs: dstConfigs[n]}
			for _, x := range []struct {
				into *int64
				from ask.ListedOffsets
			}{
				{&p.src.start, starts[onSource]},
				{&p.src.end, ends[onSource]},
				{&p.dst.start, starts[onDestination]},
				{&p.dst.end, ends[onDestination]},
			} {
				l := x.from.Of(n, id)
				if l.Err != nil {
					p.report.Outcome = Failed
					p.report.Error = fmt.Sprintf("its start and end offsets can't be read: %v", l.Err)
				}
				*x.into = l.Offset
			}
			if p.report.Outcome == Failed {
				continue
			}
			if err := errors.Join(srcConfigs[n].err, dstConfigs[n].err); err != nil {
				p.note("%v: if the topic is compacted, it was compared as if it were not", err)
			}
			p.ids = partState{SourceTopic: s.ID.String(), DestinationTopic: d.ID.String()}
			p.resume = r.keeper.of(at, p.ids.SourceTopic, p.ids.DestinationTopic)
			p.bounds()
			r.progress.Total += p.report.To - p.report.From
			p.told = p.report.From
			p.step = func(next int64, seen epochsSeen) { r.step(p, next, seen) }
			parts = append(parts, p)
		}
	}
	return parts, nil
}

func orMissing(err error) error {
	if err == nil {
		return errors.New("it isn't there")
	}
	return err
}

func union(a, b kadm.PartitionDetails) []int32 {
	return slices.Compact(slices.Sorted(slices.Values(append(a.Numbers(), b.Numbers()...))))
}

func (r *run) add(p PartitionReport) *PartitionReport {
	r.partitions = append(r.partitions, &p)
	return &p
}

// stepOffsets is the number of offsets between a partition's progress reports.
const stepOffsets = 4096

// step notes that all records below next are equal.
func (r *run) step(p *partition, next int64, seen epochsSeen) {
	p.reached = next
	p.seen = seen
	if next-p.told >= stepOffsets {
		r.tell(p)
	}
}

func (r *run) tell(p *partition) {
	if n := p.reached - p.told; n > 0 {
		p.told = p.reached
		r.advance(n, 0)
	}
	if !p.report.Compacted && len(p.seen) > 0 {
		p.ids.Next = p.reached
		p.ids.Epochs = p.seen
		r.keeper.compared(p.at, p.ids)
	}
}

// done reports a finished partition's final progress.
func (r *run) done(p *partition) {
	if p.report.Outcome == Equal { // holes at the end
		p.reached = max(p.reached, p.report.To)
	}
	r.tell(p)
}

func (r *run) readBytes(n int) { r.advance(0, int64(n)) }

// tellEvery bounds how often Options.Progress is called.
const tellEvery = 100 * time.Millisecond

func (r *run) advance(offsets, bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.progress.Done = min(r.progress.Done+offsets, r.progress.Total)
	r.progress.Bytes += bytes
	if r.o.Progress != nil && (time.Since(r.told) >= tellEvery || r.progress.Done == r.progress.Total) {
		r.told = time.Now()
		r.o.Progress(r.progress)
	}
}

func (r *run) finish() Report {
	out := r.report
	out.Outcome = Equal
	out.Bytes = r.progress.Bytes
	out.Seconds = time.Since(r.began).Seconds()
	out.Partitions = []PartitionReport{}
	if len(r.partitions) == 0 {
		out.Outcome = Failed
	}
	for _, p := range r.partitions {
		if p.Outcome == "" {
			p.Outcome = Failed
			p.Error = "ended before it was compared"
		}
		switch {
		case p.Outcome == Different:
			out.Outcome = p.Outcome
		case p.Outcome == Failed && out.Outcome != Different:
			out.Outcome = p.Outcome // A partition that could not be compared must not hide a difference in another.
		}
		out.Records += p.Records
		out.Partitions = append(out.Partitions, *p)
	}
	return out
}
