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

// partitionSide describes a compared partition on one of the two clusters. It holds the connection to the cluster, the partition's start
// and end offsets, and the topic's cleanup settings.
type partitionSide struct {
	c          *cluster
	start, end int64 // the log start offset and the last stable offset, read before the comparison
	configs    cleanupConfig
}

// partitionJob is the task of comparing one partition between the source and the destination. It holds the partition's offsets on both
// clusters, the progress and the report.
type partitionJob struct {
	at         partkey.Key
	src, dst   partitionSide
	resume     *partitionProgress // an earlier run's progress, or nil to compare from the start
	maxKeys    int
	caughtUp   bool
	newest     int64
	report     *PartitionReport
	onProgress func(next int64, seen epochRanges)

	// The following fields track the progress. reached is the offset up to which the records are equal, and reported is the offset of the
	// last progress report. epochs and resumeEntry are written to the resume file.
	reached, reported int64
	epochs            epochRanges
	resumeEntry       partitionProgress
}

func (p *partitionJob) side(s side) *partitionSide {
	if s == onSource {
		return &p.src
	}
	return &p.dst
}

// setRange sets the range of offsets to compare.
func (p *partitionJob) setRange() {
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

// compare compares the partition, and stores the outcome in its report.
func (p *partitionJob) compare(ctx context.Context) {
	r := p.report
	d, err := p.findDifference(ctx)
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

func (p *partitionJob) addNote(format string, args ...any) {
	p.report.Notes = append(p.report.Notes, fmt.Sprintf(format, args...))
}

func (p *partitionJob) findDifference(ctx context.Context) (*Difference, error) {
	r := p.report
	if r.Resumed {
		same, err := p.canResume(ctx)
		if err != nil {
			return nil, err
		}
		if !same {
			p.addNote("a log was truncated or replaced since the earlier run: compared from the start")
			p.resume = nil
			r.Resumed = false
			p.setRange()
		}
	}
	if !r.Compacted {
		if d, err := p.compareStarts(ctx); d != nil || err != nil {
			return d, err
		}
	}
	seen, d, err := p.compareRecords(ctx)
	if d != nil || err != nil {
		return d, err
	}
	r.Epochs = len(seen)
	if d, err := p.checkEpochEnds(ctx, seen); d != nil || err != nil {
		return d, err
	}
	return p.compareEnds(ctx)
}

// compareStarts compares the log start offsets. A higher start on the destination is a difference, unless the source's retention also
// allows the deletion of all records between the two starts.
func (p *partitionJob) compareStarts(ctx context.Context) (*Difference, error) {
	if p.dst.start < p.src.start {
		p.addNote("the destination still shows offsets %d to %d, which the source has deleted", p.dst.start, min(p.src.start, p.dst.end)-1)
		return nil, nil
	}
	var first *Record
	var err error
	firstDeletable := int64(-1) // the first record that the source is about to delete
	if p.dst.start > p.src.start {
		err = p.eachRecord(ctx, p.src.c, p.src.start, min(p.dst.start, p.src.end), func(x *decodedRecord) bool {
			if !p.deletableOnSource(x.time) {
				first = x.toRecord(nil)
			} else if firstDeletable < 0 {
				firstDeletable = x.offset
			}
			return first == nil
		})
	}
	var moved *startMovedError
	switch {
	case errors.As(err, &moved): // the source has just deleted some of these records
		start, err := p.src.c.offset(ctx, p.at, logread.Start)
		if err != nil || start <= p.src.start {
			return nil, errors.Join(err, moved)
		}
		p.src.start = start
		return p.compareStarts(ctx)
	case err != nil:
		return nil, err
	case first != nil:
		detail := fmt.Sprintf("the destination's log begins at offset %d: it lacks offsets %d to %d, which the source still keeps",
			p.dst.start, first.Offset, min(p.dst.start, p.src.end)-1)
		// If the destination's retention.ms or retention.bytes can explain the missing records, mention these settings.
		if x := p.dst.configs; x.mayHaveDeleted(first.Timestamp) {
			detail += fmt.Sprintf("; its retention has deleted them (retention.ms=%d, retention.bytes=%d)", x.retentionMS, x.retentionBytes)
		}
		return &Difference{Kind: KindStart, Offset: first.Offset, Source: first, Detail: detail}, nil
	case firstDeletable >= 0:
		p.addNote("the destination has deleted offsets %d to %d; the source still has them, but they are past its retention too",
			firstDeletable, p.dst.start-1)
	}
	return nil, nil
}

// compareRecords compares the records in the report's range [From, To). It reads a compacted partition several times if its keys don't fit
// into memory.
func (p *partitionJob) compareRecords(ctx context.Context) (epochRanges, *Difference, error) {
	if !p.report.Compacted {
		return p.comparePass(ctx, nil)
	}
	for shards := uint64(1); ; shards *= 4 {
		seen, d, err := p.compareShards(ctx, shards)
		if !errors.Is(err, errTooManyKeys) {
			if shards > 1 {
				p.addNote("read %d times, for its keys", shards)
			}
			return seen, d, err
		}
	}
}

func (p *partitionJob) compareShards(ctx context.Context, shards uint64) (seen epochRanges, d *Difference, err error) {
	seed := maphash.MakeSeed()
	for shard := range shards {
		keys := newKeyTable(seed, p.maxKeys, shard, shards)
		seen, d, err = p.comparePass(ctx, keys)
		if d != nil || err != nil {
			return seen, d, err
		}
		p.report.OneSided = keys.oneSidedCount
		d, err = p.resolveUnmatched(ctx, keys)
		if d != nil || err != nil {
			return seen, d, err
		}
	}
	return seen, nil, nil
}

// comparePass reads the partition once from both clusters, and compares the records.
func (p *partitionJob) comparePass(ctx context.Context, keys *keyTable) (epochRanges, *Difference, error) {
	r := p.report
	srcFrom, dstFrom := r.From, r.From
	if keys != nil && p.newest == 0 {
		// In a compacted topic, read each cluster's log from its own start offset. Records that only one cluster has deleted are then
		// checked by their keys.
		srcFrom, dstFrom = p.src.start, p.dst.start
	}
	src := p.src.c.stream(p.at, srcFrom, min(r.To, p.src.end))
	defer src.close()
	dst := p.dst.c.stream(p.at, dstFrom, min(r.To, p.dst.end))
	defer dst.close()
	c := &comparison{
		src: newRecordIterator(src, srcFrom, min(r.To, p.src.end)),
		dst: newRecordIterator(dst, dstFrom, min(r.To, p.dst.end)), keys: keys,
	}
	if r.Resumed {
		c.epochs = append(c.epochs, p.resume.Epochs...)
	}
	c.onProgress = func(next int64) { p.onProgress(next, c.epochs) }
	d, err := c.run(ctx)
	r.Records = c.records
	r.ByBatch = c.byBatch
	r.ByRecord = c.byRecord
	r.DestinationAborted = dst.abortedBatches
	if c.skippedTo > 0 {
		p.addNote("a log's start moved to %d while it was read: what lies below was not compared to its end", c.skippedTo)
	}
	return c.epochs, d, err
}

// compareEnds looks for records that the destination has beyond the source's last stable offset. Any such record is a difference, provided
// that the source's offset was read after the destination's end offset. With CaughtUp, compareEnds reads the source's offset again to
// ensure that.
func (p *partitionJob) compareEnds(ctx context.Context) (*Difference, error) {
	if p.dst.end > p.src.end && p.caughtUp {
		// With the option CaughtUp, the source's end offset was read before the destination's. The source may have grown in between, so
		// read its end again.
		end, err := p.src.c.offset(ctx, p.at, logread.Stable)
		if err != nil {
			return nil, fmt.Errorf("end of the source: %w", err)
		}
		p.src.end = max(p.src.end, min(end, p.dst.end))
	}
	if p.dst.end <= p.src.end {
		if n := p.report.SourceEnd - p.report.To; n > 0 {
			p.addNote("the source has %s: not compared", plural.Of(n, "more offset"))
		}
		return nil, nil
	}
	var d *Difference
	err := p.eachRecord(ctx, p.dst.c, max(p.src.end, p.report.From), p.dst.end, func(x *decodedRecord) bool {
		d = &Difference{
			Kind: KindExtra, Offset: x.offset, Destination: x.toRecord(nil),
			Detail: fmt.Sprintf("the source's last stable offset is %d", p.src.end),
		}
		return false
	})
	return d, err
}

// checkEpochEnds sends both clusters an OffsetForLeaderEpoch request for every leader epoch of the compared records. Each returned end
// offset must lie between that epoch's last record and the next epoch's first record. Within that range the clusters may differ, because of
// transaction markers and compacted batches.
func (p *partitionJob) checkEpochEnds(ctx context.Context, seen epochRanges) (*Difference, error) {
	for _, s := range []side{onSource, onDestination} {
		h := p.side(s)
		for i, e := range seen {
			gotEpoch, end, err := h.c.endOfEpoch(ctx, p.at, e.Epoch)
			switch {
			case errors.Is(err, kerr.UnsupportedVersion), errors.Is(err, kerr.TopicAuthorizationFailed):
				p.addNote("the leader epochs can't be compared: %s: %v", h.c.role, err)
				return nil, nil
			case err != nil:
				return nil, fmt.Errorf("OffsetForLeaderEpoch of the %s: %w", h.c.role, err)
			case gotEpoch == e.Epoch && end >= e.End:
				// e is an epoch of the compared records, which lie in [e.First, e.End). gotEpoch and end are the broker's response. If the
				// response contradicts the records, a consumer that validates its position could detect a truncation that never happened.
				if last := i+1 == len(seen); last || end <= seen[i+1].First {
					continue // The epoch ends after its last record, and not beyond the next epoch's first record.
				}
			}
			start, err := h.c.offset(ctx, p.at, logread.Start)
			if err != nil {
				return nil, fmt.Errorf("start of the %s: %w", h.c.role, err)
			}
			if start > e.First {
				continue // retention has deleted the epoch's first records in the meantime
			}
			d := &Difference{Kind: KindEpochHistory, Offset: e.First}
			d.Detail = fmt.Sprintf("epoch %d has the records %d to %d; OffsetForLeaderEpoch answers (epoch %d, end %d) on the %s",
				e.Epoch, e.First, e.End-1, gotEpoch, end, h.c.role)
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

// canResume reports whether both clusters still have the records that an earlier run compared. It detects a truncation with
// OffsetForLeaderEpoch, as a follower does.
func (p *partitionJob) canResume(ctx context.Context) (bool, error) {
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
			return false, fmt.Errorf("OffsetForLeaderEpoch of the %s: %w", h.c.role, err)
		case e != last.Epoch || end < last.End:
			return false, nil
		}
	}
	return true, nil
}
