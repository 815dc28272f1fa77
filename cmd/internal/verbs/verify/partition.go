package verify

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// half is one side of a partition.
type half struct {
	c          *cluster
	start, end int64 // before the comparison
	configs    configs
}

// partition holds the comparison of one partition.
type partition struct {
	at       partkey.Key
	src, dst half
	resume   *partState // nil: from the start
	maxKeys  int
	caughtUp bool
	newest   int64
	report   *PartitionReport
	step     func(next int64, seen epochsSeen)

	// step uses these fields for the offset reached, the offset last reported, and the entry in the resume file.
	reached, told int64
	seen          epochsSeen
	ids           partState
}

func (p *partition) side(s side) *half {
	if s == onSource {
		return &p.src
	}
	return &p.dst
}

// bounds sets the range of offsets to compare.
func (p *partition) bounds() {
	r := p.report
	r.SourceStart = p.src.start
	r.DestinationStart = p.dst.start
	r.SourceEnd = p.src.end
	r.DestinationEnd = p.dst.end
	r.Compacted = p.src.configs.compact || p.dst.configs.compact
	r.From = max(p.src.start, p.dst.start)
	r.To = min(p.src.end, p.dst.end)
	if p.caughtUp {
		r.To = p.src.end
	}
	if p.resume != nil && !r.Compacted && p.resume.Next > r.From {
		r.From = p.resume.Next
		r.Resumed = true
	}
	if p.newest > 0 {
		r.From = max(r.From, r.To-p.newest)
	}
	r.To = max(r.From, r.To)
}

// compare fills in the report.
func (p *partition) compare(ctx context.Context) {
	r := p.report
	d, err := p.find(ctx)
	switch {
	case err != nil:
		r.Outcome = Failed
		r.Error = err.Error()
	case d != nil:
		d.Topic = p.at.Topic
		d.Partition = p.at.Partition
		r.Outcome = Different
		r.Difference = d
	default:
		r.Outcome = Equal
	}
}

func (p *partition) note(format string, args ...any) {
	p.report.Notes = append(p.report.Notes, fmt.Sprintf(format, args...))
}

func (p *partition) find(ctx context.Context) (*Difference, error) {
	r := p.report
	if r.Resumed {
		same, err := p.uncut(ctx)
		if err != nil {
			return nil, err
		}
		if !same {
			p.note("a log was cut or replaced since the earlier run: compared from the start")
			p.resume = nil
			r.Resumed = false
			p.bounds()
		}
	}
	if !r.Compacted {
		if d, err := p.starts(ctx); d != nil || err != nil {
			return d, err
		}
	}
	seen, d, err := p.records(ctx)
	if d != nil || err != nil {
		return d, err
	}
	r.Epochs = len(seen)
	if d, err := p.epochChain(ctx, seen); d != nil || err != nil {
		return d, err
	}
	return p.behind(ctx)
}

// starts compares where the logs begin. A destination that begins further on
// differs, unless the source's retention gives up all records in between too.
func (p *partition) starts(ctx context.Context) (*Difference, error) {
	if p.dst.start < p.src.start {
		p.note("the destination still shows offsets %d to %d, which the source has deleted", p.dst.start, min(p.src.start, p.dst.end)-1)
		return nil, nil
	}
	var first *Record
	var err error
	due := int64(-1) // the first record that the source is about to delete
	if p.dst.start > p.src.start {
		err = p.eachRecord(ctx, p.src.c, p.src.start, min(p.dst.start, p.src.end), func(x *rec) bool {
			if !p.dueOnSource(x.time) {
				first = x.report(nil)
			} else if due < 0 {
				due = x.offset
			}
			return first == nil
		})
	}
	var moved *movedError
	switch {
	case errors.As(err, &moved): // the source has just deleted some of them
		start, err := p.src.c.offset(ctx, p.at, logread.Start)
		if err != nil || start <= p.src.start {
			return nil, errors.Join(err, moved)
		}
		p.src.start = start
		return p.starts(ctx)
	case err != nil:
		return nil, err
	case first != nil:
		detail := fmt.Sprintf("the destination's log begins at offset %d: it lacks offsets %d to %d, which the source still keeps",
			p.dst.start, first.Offset, min(p.dst.start, p.src.end)-1)
		// If the destination's retention.ms or retention.bytes can explain the gap, the operator is pointed to them.
		if x := p.dst.configs; x.mayHaveDeleted(first.Timestamp) {
			detail += fmt.Sprintf("; its retention has deleted them (retention.ms=%d, retention.bytes=%d)", x.retentionMS, x.retentionBytes)
		}
		return &Difference{Kind: KindStart, Offset: first.Offset, Source: first, Detail: detail}, nil
	case due >= 0:
		p.note("the destination has deleted offsets %d to %d; the source still has them, but they are past its retention too",
			due, p.dst.start-1)
	}
	return nil, nil
}

// records compares [From, To). It reads a compacted partition several times if its keys don't fit into memory.
func (p *partition) records(ctx context.Context) (epochsSeen, *Difference, error) {
	if !p.report.Compacted {
		return p.walk(ctx, nil)
	}
	for shards := uint64(1); ; shards *= 4 {
		seen, d, err := p.walkShards(ctx, shards)
		if !errors.Is(err, errTooManyKeys) {
			if shards > 1 {
				p.note("read %d times, for its keys", shards)
			}
			return seen, d, err
		}
	}
}

func (p *partition) walkShards(ctx context.Context, shards uint64) (seen epochsSeen, d *Difference, err error) {
	seed := maphash.MakeSeed()
	for shard := range shards {
		keys := newKeyTable(seed, p.maxKeys, shard, shards)
		seen, d, err = p.walk(ctx, keys)
		if d != nil || err != nil {
			return seen, d, err
		}
		p.report.OneSided = keys.count
		d, err = p.settle(ctx, keys)
		if d != nil || err != nil {
			return seen, d, err
		}
	}
	return seen, nil, nil
}

// walk reads both sides once.
func (p *partition) walk(ctx context.Context, keys *keyTable) (epochsSeen, *Difference, error) {
	r := p.report
	srcFrom, dstFrom := r.From, r.From
	if keys != nil && p.newest == 0 { // records that one side has deleted are judged by key
		srcFrom, dstFrom = p.src.start, p.dst.start
	}
	src := p.src.c.stream(p.at, srcFrom, min(r.To, p.src.end))
	defer src.close()
	dst := p.dst.c.stream(p.at, dstFrom, min(r.To, p.dst.end))
	defer dst.close()
	c := &comparison{
		src: newWalker(src, srcFrom, min(r.To, p.src.end)),
		dst: newWalker(dst, dstFrom, min(r.To, p.dst.end)), keys: keys,
	}
	if r.Resumed {
		c.epochs = append(c.epochs, p.resume.Epochs...)
	}
	c.step = func(next int64) { p.step(next, c.epochs) }
	d, err := c.run(ctx)
	r.Records = c.records
	r.ByBatch = c.byBatch
	r.ByRecord = c.byRecord
	r.DestinationAborted = dst.dropped
	if c.skippedTo > 0 {
		p.note("a log's start moved to %d while it was read: what lies below was not compared to its end", c.skippedTo)
	}
	return c.epochs, d, err
}

// behind looks for records that only the destination has at its end. The
// destination's end was read first, so the source must have all of them.
func (p *partition) behind(ctx context.Context) (*Difference, error) {
	if p.dst.end > p.src.end && p.caughtUp { // the source's end was read first, so it may be stale
		end, err := p.src.c.offset(ctx, p.at, logread.Stable)
		if err != nil {
			return nil, fmt.Errorf("end of the source: %w", err)
		}
		p.src.end = max(p.src.end, min(end, p.dst.end))
	}
	if p.dst.end <= p.src.end {
		if n := p.report.SourceEnd - p.report.To; n > 0 {
			p.note("the source has %s: not compared", plural.Of(n, "more offset"))
		}
		return nil, nil
	}
	var d *Difference
	err := p.eachRecord(ctx, p.dst.c, max(p.src.end, p.report.From), p.dst.end, func(x *rec) bool {
		d = &Difference{
			Kind: KindExtra, Offset: x.offset, Destination: x.report(nil),
			Detail: fmt.Sprintf("the source's last stable offset is %d", p.src.end),
		}
		return false
	})
	return d, err
}

// epochChain asks both sides for the end of every epoch seen. Each answer must lie between that epoch's last record and
// the next epoch's first. Within that range the sides may differ, because of markers and compacted batches.
func (p *partition) epochChain(ctx context.Context, seen epochsSeen) (*Difference, error) {
	for _, s := range []side{onSource, onDestination} {
		h := p.side(s)
		for i, e := range seen {
			gotEpoch, end, err := h.c.endOfEpoch(ctx, p.at, e.Epoch)
			switch {
			case errors.Is(err, kerr.UnsupportedVersion), errors.Is(err, kerr.TopicAuthorizationFailed):
				p.note("the leader epochs can't be compared: %s: %v", h.c.what, err)
				return nil, nil
			case err != nil:
				return nil, fmt.Errorf("OffsetForLeaderEpoch of the %s: %w", h.c.what, err)
			case gotEpoch == e.Epoch && end >= e.End:
				// e is an epoch of the compared records, which lie in [e.First, e.End). gotEpoch and end are the broker's
				// response. If they don't fit the records, a consumer that validates its position could see a truncation that
				// never happened.
				if last := i+1 == len(seen); last || end <= seen[i+1].First {
					continue // The epoch ends after its last record, and not beyond the next epoch's first.
				}
			}
			start, err := h.c.offset(ctx, p.at, logread.Start)
			if err != nil {
				return nil, fmt.Errorf("start of the %s: %w", h.c.what, err)
			}
			if start > e.First {
				continue // retention took the epoch's beginning meanwhile
			}
			d := &Difference{Kind: KindEpochChain, Offset: e.First}
			d.Detail = fmt.Sprintf("epoch %d has the records %d to %d; OffsetForLeaderEpoch answers (epoch %d, end %d) on the %s",
				e.Epoch, e.First, e.End-1, gotEpoch, end, h.c.what)
			if i+1 < len(seen) {
				d.Detail += fmt.Sprintf(", and epoch %d begins with %d", seen[i+1].Epoch, seen[i+1].First)
			}
			return d, nil
		}
	}
	return nil, nil
}

func (c *cluster) endOfEpoch(ctx context.Context, at partkey.Key, epoch int32) (gotEpoch int32, end int64, err error) {
	err = c.retry(ctx, func() error {
		var req kadm.OffsetForLeaderEpochRequest
		req.Add(at.Topic, at.Partition, epoch)
		resp, err := c.adm.OffsetForLeaderEpoch(ctx, req)
		a, ok := resp[at.Topic][at.Partition]
		switch {
		case ok && a.Err != nil:
			return a.Err
		case ok:
			gotEpoch, end = a.LeaderEpoch, a.EndOffset
			return nil
		case err == nil:
			err = kerr.UnknownTopicOrPartition
		}
		return err
	})
	return gotEpoch, end, err
}

// uncut reports whether both sides still have the records that an earlier run compared. It asks by leader epoch, as a
// follower does.
func (p *partition) uncut(ctx context.Context) (bool, error) {
	n := len(p.resume.Epochs)
	if n == 0 {
		return false, nil
	}
	last := p.resume.Epochs[n-1]
	for _, s := range []side{onSource, onDestination} {
		h := p.side(s)
		e, end, err := h.c.endOfEpoch(ctx, p.at, last.Epoch)
		switch {
		case errors.Is(err, kerr.UnsupportedVersion), errors.Is(err, kerr.TopicAuthorizationFailed):
			return true, nil
		case err != nil:
			return false, fmt.Errorf("OffsetForLeaderEpoch of the %s: %w", h.c.what, err)
		case e != last.Epoch || end < last.End:
			return false, nil
		}
	}
	return true, nil
}
