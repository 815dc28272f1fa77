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
	r := &verifier{o: o, began: time.Now()}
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

// verifier is one run of `lockstep verify`. It holds the connections to the source and the destination, compares the selected partitions in
// parallel, and collects the progress and the report.
type verifier struct {
	o           Options
	began       time.Time
	limit       *rate.Limiter
	src, dst    *cluster
	resumeFile  *resumeFile
	ledgerCache *cachedLedger // set by loadLedger
	report      Report

	partitions []*PartitionReport

	mu             sync.Mutex
	progress       Progress
	lastProgressAt time.Time
}

func (r *verifier) connect(what string, opts []kgo.Opt) (*cluster, error) {
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, fmt.Errorf("client of the %s: %w", what, err)
	}
	c := &cluster{
		role:     what,
		cl:       cl,
		adm:      kadm.NewClient(cl),
		leaders:  ask.NewMetadataCache(cl),
		limit:    r.limit,
		maxBytes: maxFetchBytes,
		retryFor: r.o.RetryFor,
		onRead:   r.countBytes,
	}
	if r.o.Rate > 0 {
		c.maxBytes = int32(min(maxFetchBytes, r.o.Rate))
	}
	return c, nil
}

func (r *verifier) run(ctx context.Context) error {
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
	r.resumeFile, err = openResumeFile(r.o.Resume, r.report.Source, r.report.Destination)
	if err != nil {
		return err
	}
	parts, err := r.plan(ctx)
	if err != nil {
		return err
	}
	r.applyBeginAt(ctx, parts)
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(r.o.Parallel)
	for _, p := range parts {
		g.Go(func() error {
			p.compare(gctx)
			r.finishPartition(p)
			return gctx.Err()
		})
	}
	return errors.Join(g.Wait(), r.resumeFile.save())
}

// plan lists the partitions to compare, with their start and end offsets. It normally reads the destination's end offsets before the
// source's, so a correct copy can't appear to be ahead of the source. With the option CaughtUp, which reports lag as a difference, it reads
// them in the opposite order.
func (r *verifier) plan(ctx context.Context) ([]*partitionJob, error) {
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
			r.reportSourceOnly(ctx, Difference{
				Kind:      KindTopic,
				Topic:     n,
				Partition: -1,
				Detail:    fmt.Sprintf("the destination: %v", orMissing(d.Err)),
			})
			continue
		}
		both = append(both, n)
	}
	if len(missing) == len(names) {
		r.partitions = nil
		return nil, errors.Join(missing...)
	}
	both = r.dropUnbegunTopics(ctx, both, dstTopics)
	if len(both) == 0 {
		return nil, nil
	}
	srcConfigs := r.src.readCleanupConfigs(ctx, both)
	dstConfigs := r.dst.readCleanupConfigs(ctx, both)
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
		starts[s], ends[s], err = c.listBounds(ctx, both)
		if err != nil {
			return nil, err
		}
	}
	var parts []*partitionJob
	for _, n := range both {
		s := srcTopics.Topic(n)
		d := dstTopics.Topic(n)
		for _, id := range union(s.Partitions, d.Partitions) {
			at := partkey.Of(n, id)
			_, onS := s.Partitions[id]
			_, onD := d.Partitions[id]
			if !onD {
				r.reportSourceOnly(ctx, Difference{Kind: KindPartition, Topic: n, Partition: id, Detail: "it is on the source only"})
				continue
			}
			if !onS {
				r.add(PartitionReport{Topic: n, Partition: id, Outcome: Different, Difference: &Difference{
					Kind: KindPartition, Topic: n, Partition: id, Detail: "it is on the destination only",
				}})
				continue
			}
			p := &partitionJob{
				at:       at,
				maxKeys:  r.o.MaxKeys,
				caughtUp: r.o.CaughtUp,
				newest:   r.o.Newest,
				report:   r.add(PartitionReport{Topic: n, Partition: id}),
			}
			p.src = partitionSide{c: r.src, configs: srcConfigs[n]}
			p.dst = partitionSide{c: r.dst, configs: dstConfigs[n]}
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
				p.addNote("%v: if the topic is compacted, it was compared as if it were not", err)
			}
			p.resumeEntry = partitionProgress{SourceTopic: s.ID.String(), DestinationTopic: d.ID.String()}
			p.resume = r.resumeFile.progressOf(at, p.resumeEntry.SourceTopic, p.resumeEntry.DestinationTopic)
			p.setRange()
			r.progress.Total += p.report.To - p.report.From
			p.reported = p.report.From
			p.onProgress = func(next int64, seen epochRanges) { r.updateProgress(p, next, seen) }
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

func (r *verifier) add(p PartitionReport) *PartitionReport {
	r.partitions = append(r.partitions, &p)
	return &p
}

// progressOffsets is the number of offsets between two progress reports of a partition.
const progressOffsets = 4096

// updateProgress stores that all of a partition's records below next are equal, and reports the progress periodically.
func (r *verifier) updateProgress(p *partitionJob, next int64, seen epochRanges) {
	p.reached = next
	p.epochs = seen
	if next-p.reported >= progressOffsets {
		r.flushProgress(p)
	}
}

func (r *verifier) flushProgress(p *partitionJob) {
	if n := p.reached - p.reported; n > 0 {
		p.reported = p.reached
		r.advance(n, 0)
	}
	if !p.report.Compacted && len(p.epochs) > 0 {
		p.resumeEntry.Next = p.reached
		p.resumeEntry.Epochs = p.epochs
		r.resumeFile.setProgress(p.at, p.resumeEntry)
	}
}

// finishPartition reports a finished partition's final progress.
func (r *verifier) finishPartition(p *partitionJob) {
	if p.report.Outcome == Equal { // also count the offsets without records at the end of the range
		p.reached = max(p.reached, p.report.To)
	}
	r.flushProgress(p)
}

func (r *verifier) countBytes(n int) { r.advance(0, int64(n)) }

// progressInterval is the minimum time between two calls of Options.Progress, until the comparison is complete.
const progressInterval = 100 * time.Millisecond

func (r *verifier) advance(offsets, bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.progress.Done = min(r.progress.Done+offsets, r.progress.Total)
	r.progress.Bytes += bytes
	if r.o.Progress != nil && (time.Since(r.lastProgressAt) >= progressInterval || r.progress.Done == r.progress.Total) {
		r.lastProgressAt = time.Now()
		r.o.Progress(r.progress)
	}
}

func (r *verifier) finish() Report {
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
