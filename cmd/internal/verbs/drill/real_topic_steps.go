package drill

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/late"
)

// The drill's steps in this file only read. So they are safe to run on the operator's real topics, and not just on the drill's stand-in
// topics.

func (d *drill) check(ctx context.Context) (string, error) {
	if s := d.View.MirrorSettings(d.Mirror); s != nil && s.Deleted {
		return "", fmt.Errorf("mirror %s is deleted", d.Mirror)
	}
	source, err := ask.Topics(ctx, d.source)
	if err != nil {
		return "", fmt.Errorf("the source does not answer: %w", err)
	}
	proxy, err := ask.Topics(ctx, d.proxy)
	if err != nil {
		return "", fmt.Errorf("the proxy does not answer; if it has another address, give --destination: %w", err)
	}
	if proxy.Cluster == source.Cluster {
		return "", errors.New("the proxy's address leads to the source: give a listener of the destination with --destination")
	}
	if err := d.checkClients(ctx); err != nil {
		return "", err
	}
	if len(d.Topics) == 0 {
		// Every broker should lead a partition, so that a failover is tried on all of them.
		n := min(max(3, len(source.Brokers), len(proxy.Brokers)), d.MaxPartitions)
		d.specs = []standInSpec{{partitions: int32(n), replicas: int16(min(3, len(source.Brokers)))}}
		return "the source and the proxy answer", nil
	}
	parts := d.partitions(d.Topics)
	if err := checkMirroring(parts); err != nil {
		return "", problem.Errorf("%w: %s says what to do", err, problem.Run("status"))
	}
	d.specs, err = standInSpecs(ctx, d.source, d.Topics)
	return fmt.Sprintf("%s of %s: MIRRORING", plural.Of(len(parts), "partition"), plural.Of(len(d.Topics), "topic")), err
}

// checkClients fails if the destination would refuse the real clients. The drill's own clients would not reveal such a problem.
func (d *drill) checkClients(ctx context.Context) error {
	if d.Problems == nil {
		return nil
	}
	problems, err := d.Problems(ctx)
	for _, t := range problems {
		if t.Kind == needs.KindUnmet && t.Blocks {
			err = errors.Join(err, problem.Errorf("%s: %s", t.Cause, t.ToDo()))
		}
	}
	return err
}

func checkMirroring(parts []*ledger.Partition) error {
	for _, p := range parts {
		switch {
		case p.Err != nil:
			return p.Err
		case p.Record.State == epoch.StateMirroring:
		case p.Record.Error != "":
			return fmt.Errorf("%s is %s (%s)", partkey.Of(p.Topic, p.Partition), p.Record.State, p.Record.Error)
		default:
			return fmt.Errorf("%s is %s", partkey.Of(p.Topic, p.Partition), p.Record.State)
		}
	}
	return nil
}

func (d *drill) measureRealTopics(ctx context.Context) (string, error) {
	text, err := d.measureLoss(ctx, d.Topics)
	if err != nil || d.Groups == nil {
		return text, err
	}
	groups, err := d.measureGroupRewind(ctx)
	return text + "; " + groups, err
}

// measureLoss determines how many records would be lost if the source were lost now, and how long the mirror takes to copy those records.
// It reads the destination's high watermarks before the source's, so the count is never too low.
func (d *drill) measureLoss(ctx context.Context, topics []string) (string, error) {
	var mirrored, stable, high ask.ListedOffsets
	var errs [3]error
	for range 2 { // the first round only opens the connections, because that time would appear as lag
		mirrored, errs[0] = listOffsets(ctx, d.proxy, logread.HighWatermark, topics)
		high, errs[1] = listOffsets(ctx, d.source, logread.HighWatermark, topics)
	}
	measuredAt := time.Now()
	stable, errs[2] = listOffsets(ctx, d.source, logread.Stable, topics)
	if err := errors.Join(errs[:]...); err != nil {
		return "", fmt.Errorf("list the topics' ends: %w", err)
	}
	var (
		mu              sync.Mutex
		lost, undecided int64
		want            kadm.Offsets
		g               errgroup.Group
	)
	g.SetLimit(16)
	for o, last := range high.Known() {
		g.Go(func() error {
			from := mirrored.Of(o.Topic, o.Partition).Offset
			to := max(from, min(stable.Of(o.Topic, o.Partition).Offset, last))
			n, end := d.countCommitted(ctx, o.Topic, o.Partition, from, to)
			mu.Lock()
			defer mu.Unlock()
			lost += n
			undecided = undecided + max(last-to, 0)
			if end > from {
				want.AddOffset(o.Topic, o.Partition, end, -1)
			}
			return nil
		})
	}
	_ = g.Wait()
	d.result.LostRecords = lost + undecided
	text := "losing the source now would cost " + atMost(d.result.LostRecords)
	if undecided > 0 {
		text += fmt.Sprintf(" (%d in or after open transactions)", undecided)
	}
	if err := d.awaitMirrored(ctx, want); err != nil {
		return "", fmt.Errorf("%s, and the mirror does not catch up: %w", text, err)
	}
	if len(want) > 0 {
		text += fmt.Sprintf("; the mirror had caught up within %.2f s", time.Since(measuredAt).Seconds())
	}
	return text, nil
}

// maxCounted is the largest range of offsets that the drill fetches from one partition to count its records.
const maxCounted = 10_000

// countCommitted returns an upper bound for the number of committed records in [from, to) on the source. It may read only a part of the
// range, and counts each unread offset as a record. end is the offset after the last record that was read.
func (d *drill) countCommitted(ctx context.Context, topic string, partition int32, from, to int64) (n, end int64) {
	ctx, cancel := context.WithTimeout(ctx, d.StepTimeout/4)
	defer cancel()
	first := max(from, to-maxCounted)
	err := late.ReadCommitted(ctx, d.Source, topic, partition, first, to, func(r *kgo.Record) error {
		n, end = n+1, r.Offset+1
		return nil
	})
	if err != nil {
		n += to - max(first, end)
	}
	return n + first - from, end
}

func atMost(records int64) string {
	if records == 0 {
		return "no record"
	}
	return "at most " + plural.Of(records, "record")
}

// measureGroupRewind describes how much the consumer groups of the real topics would read again after a failover.
func (d *drill) measureGroupRewind(ctx context.Context) (string, error) {
	source := kadm.NewClient(d.source)
	listed, err := source.ListGroups(ctx)
	if err != nil {
		return "", fmt.Errorf("list the source's groups: %w", err)
	}
	names := slices.DeleteFunc(listed.Groups(), func(g string) bool { return !d.Groups(g) || listed[g].ProtocolType == "share" })
	onDestination := kadm.NewClient(d.proxy).FetchManyOffsets(ctx, names...)
	return d.result.Commands.Keep(describeGroups(names, d.Topics, source.FetchManyOffsets(ctx, names...), onDestination)), nil
}

// describeGroups describes how far the groups would go back after a failover. onSource and onDestination hold the groups' committed offsets
// on the two clusters. A group with a missing offset on the destination gets a warning instead, because its consumers would fall back on
// auto.offset.reset.
func describeGroups(names, topics []string, onSource, onDestination kadm.FetchOffsetsResponses) problem.Text {
	var unknown []string
	var known int
	var worst string
	var most int64
	for _, g := range names {
		back := int64(0)
		reads := false
		lacks := onSource[g].Err != nil
		for _, topic := range topics {
			for p, o := range onSource[g].Fetched[topic] {
				h, ok := onDestination[g].Fetched.Lookup(topic, p)
				if o.At >= 0 {
					back = back + max(o.At-h.At, 0)
					reads = true
					copied := ok && h.Err == nil && h.At >= 0 // The destination has a committed offset for this partition too.
					lacks = lacks || !copied
				}
			}
		}
		switch {
		case lacks:
			unknown = append(unknown, g)
		case reads:
			known++
			if back > most {
				worst, most = g, back
			}
		}
	}
	text := plural.Of(known, "group") + " would read nothing again"
	switch {
	case most > 0:
		text = fmt.Sprintf("of %s, %s would go back furthest, by %s",
			plural.Of(known, "group"), problem.Quoted(worst), plural.Of(most, "offset"))
	case known == 0:
		text = "no group's offsets were found on both sides"
	}
	if len(unknown) > 0 {
		return problem.Say("%s; WARNING: offsets of %s, such as %s, are missing here or can't be read: see %s",
			text, plural.Of(len(unknown), "group"), problem.Name(unknown[0], 200), problem.Run("describe --groups"))
	}
	return problem.Text{Words: text}
}

func (d *drill) compareRealTopics(ctx context.Context) (string, error) {
	n, err := d.compare(ctx, verify.Options{Topics: d.Topics, Newest: d.Newest})
	return fmt.Sprintf("both sides agree on the newest %s", plural.Of(n, "record")), err
}

// compare compares the topics in o between the source and the proxy, and returns the number of equal records. It returns an error if a
// partition differs or can't be compared.
func (d *drill) compare(ctx context.Context, o verify.Options) (int64, error) {
	o.Source = d.Source
	o.Destination = d.Proxy
	report, err := verify.Run(ctx, o)
	if err != nil {
		return 0, err
	}
	for _, p := range report.Partitions {
		switch {
		case p.Difference != nil:
			// The error omits the difference's text, because that text quotes records. Records must not appear in the ledger or on the
			// status page.
			return 0, problem.Errorf("%s-%d differs from the source at offset %d (%s): %s shows how",
				p.Topic, p.Partition, p.Difference.Offset, p.Difference.Kind, problem.Run("verify --mirror", d.Mirror, "--topic", p.Topic))
		case p.Outcome != verify.Equal:
			return 0, fmt.Errorf("%s could not be compared: %s", partkey.Of(p.Topic, p.Partition), p.Error)
		}
	}
	return report.Records, nil
}
