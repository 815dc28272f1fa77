package detach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
)

// The destination's brokers may still have records below the log start offset that clients see. If a topic is detached while its clients
// keep running, that log start offset must not change, so the brokers must delete these records. But the source no longer has them, so they
// may be the last copies. The operator must therefore consent, unless the records are of no value to anybody.

// hiddenPrefix describes the records at the beginning of a broker's log that lie below the log start offset that clients see. They are left
// over from the fill, or the source has deleted them. A detach uses it to decide whether to delete these records, which the brokers would
// show to consumers.
type hiddenPrefix struct {
	end     int64 // the broker's offset after the prefix; 0 if there is no prefix
	records int64 // number of records, not counting filler
	bytes   int64 // the total size of the batches that would be visible if they weren't below the log start offset
	// unexpired counts the prefix's records that retention would not delete yet. The last batch is not counted: batches are mirrored and
	// deleted whole, so it is normal that one batch remains.
	unexpired  int64
	willDelete bool // the detach will delete the prefix
}

// findPrefix reads the hidden records at the beginning of the log: the fill's empty records, and the records that the source has deleted.
// It stops at the first other record.
func (l *log) findPrefix(ctx context.Context, conf configs) (f hiddenPrefix, _ error) {
	expired := int64(-1)
	if ms, err := strconv.ParseInt(conf.get("retention.ms"), 10, 64); err == nil && ms >= 0 && conf.hasPolicy("delete") {
		expired = time.Now().UnixMilli() - ms
	}
	// last is the number of unexpired records in the previous batch. It is added to f.unexpired only if another batch follows, because it
	// is normal that one deleted batch remains.
	var last int64
	t := l.newTableBuilder(func(Row) error { return nil })
	err := l.each(ctx, l.Log.Open().PStart, false, func(b batch) error {
		first := max(b.P, l.start)
		offsets, err := t.addBatch(b)
		switch {
		case err != nil:
			return err
		case b.IsControl() || b.NumRecords() == 0:
			return nil
		case !b.visible() && fill.Is(b.Batch):
			f.end = b.PEnd
			return nil
		case !b.visible() && l.hiddenKind(b) == Deleted:
			offsets = b.PEnd - first
		case offsets == 0:
			return errRecordFound
		}
		if b.visible() {
			f.bytes += int64(b.Size())
		}
		records := min(offsets, int64(b.NumRecords()))
		f.end = first + offsets
		f.records += records
		f.unexpired += last
		last = 0
		switch {
		case b.MaxTimestamp() >= 0 && b.MaxTimestamp() < expired:
		case b.visible():
			last = records
		default:
			f.unexpired += records
		}
		if f.end < b.PEnd {
			return errRecordFound
		}
		return nil
	})
	if errors.Is(err, errRecordFound) {
		err = nil
	}
	return f, err
}

// scanAfterPrefix scans the log as it will be after the detach. It skips the hidden records at the log's beginning if the detach will
// delete them.
func (l *log) scanAfterPrefix(ctx context.Context, offsets []*Offset, conf configs) (*logScan, error) {
	if conf.hasPolicy("compact") && !conf.hasPolicy("delete") { // the brokers refuse DeleteRecords for such a topic
		return l.scan(ctx, offsets)
	}
	f, err := l.findPrefix(ctx, conf)
	if err != nil {
		return nil, err
	}
	f.willDelete = f.end > l.start && (f.unexpired == 0 || l.s.o.DiscardHidden)
	if f.willDelete {
		l.start = f.end
	}
	found, err := l.scan(ctx, offsets)
	if err != nil {
		return nil, err
	}
	// f.unexpired counts the records that the source has deleted although they were younger than retention.ms. Deleting their copies needs
	// the operator's consent, unless retention.bytes explains the deletion. Assume that it does if the rest of the log reaches half of
	// retention.bytes. The test is this loose because retention deletes whole segments, and the two clusters end their segments at
	// different offsets.
	limit, err := strconv.ParseInt(conf.get("retention.bytes"), 10, 64)
	sizeLimited := err == nil && limit >= 0 && conf.hasPolicy("delete")
	if sizeLimited && found.bytes-f.bytes >= limit/2 {
		f.unexpired = 0
	}
	found.prefix = f
	return found, nil
}

// checkPrefixes refuses the detach, in r.Obstacles, in two cases. First, the source has deleted some records, and the detach would make
// their copies readable again. Second, the detach must delete records, and Lockstep's user lacks the right to do so.
func (s *Session) checkPrefixes(ctx context.Context, r *Report) error {
	wouldReappear := func(found *logScan) bool { return found.prefix.unexpired > 0 && !found.prefix.willDelete }
	if i := slices.IndexFunc(r.scans, wouldReappear); i >= 0 && !s.o.AsIs {
		r.addObstacle("the brokers still have %s in partition %d that the source has deleted, and would show them again: "+
			"add --discard-hidden to delete these last copies, or --as-is to keep them", plural.Of(r.scans[i].prefix.records, "record"), i)
	}
	i := slices.IndexFunc(r.scans, func(found *logScan) bool { return found.prefix.willDelete })
	if i < 0 {
		return nil
	}
	denied, err := fill.Undeletable(ctx, r.scans[i].broker(), []string{r.Topic})
	if len(denied) > 0 {
		r.addObstacle("Lockstep's user lacks DELETE on topic %s, whose logs must begin at the brokers where they do through Lockstep: grant that", r.Topic)
	}
	return err
}

// deletePrefixes deletes the records below the log start offset that clients see. It runs as the first step of a detach. A repeated command
// doesn't read the log of a topic that is already detached, and so would not find any remaining records.
func (s *Session) deletePrefixes(ctx context.Context, r *Report) error {
	return inParallel(ctx, r.scans, func(ctx context.Context, _ int, l *logScan) error {
		if !l.prefix.willDelete {
			return nil
		}
		s.reportProgress("%s: deleting what lies in front of the log's start", l)
		if l.prefix.records > 0 && l.firstVisibleV > l.Log.Start {
			// The log start offset that clients see lies in a hole. Store that offset in the ledger first. Otherwise the deletion would
			// raise the log start offset to the first record after the hole.
			if err := s.writer.PutNotes(ctx, trimnote.Subject.New(l.Key(), trimnote.Of(l.PartitionState, l.Log.Start, l.prefix.end))); err != nil {
				return err
			}
		}
		var at kadm.Offsets
		at.AddOffset(l.Topic, l.Partition, l.prefix.end, -1)
		err := retry(ctx, func() error {
			responses, err := s.adm.DeleteRecords(ctx, at)
			return errors.Join(err, responses.Error())
		})
		if err != nil {
			return fmt.Errorf("delete what lies in front of the start of %s: %w", l, err)
		}
		return nil
	})
}
