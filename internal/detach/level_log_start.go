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

// A topic that keeps its offsets also keeps its log start, so the brokers must delete what lies in front of it. But those
// may be the last copies of records that the source has lost. So the operator decides, unless nobody can miss them.

// front is the filler and the source's deleted records with which a log begins.
type front struct {
	end     int64 // physical; 0 if there is none
	records int64 // without the filler
	bytes   int64 // of its live batches
	// kept counts those that retention would keep, without the last batch. Batches are mirrored and purged whole, so that one
	// is there in the usual course of things.
	kept int64
	goes bool // the detach deletes it
}

// findFront reads a log up to its first record that is not of the front.
func (l *log) findFront(ctx context.Context, conf configs) (f front, _ error) {
	expired := int64(-1)
	if ms, err := strconv.ParseInt(conf.get("retention.ms"), 10, 64); err == nil && ms >= 0 && conf.policy("delete") {
		expired = time.Now().UnixMilli() - ms
	}
	var last int64 // the records of the previous batch that may still count as kept
	t := l.tabulator(func(Row) error { return nil })
	err := l.each(ctx, l.Log.Open().PStart, false, func(b batch) error {
		first := max(b.P, l.start)
		offsets, err := t.take(b)
		switch {
		case err != nil:
			return err
		case b.IsControl() || b.NumRecords() == 0:
			return nil
		case !b.live() && fill.Is(b.Batch):
			f.end = b.PEnd
			return nil
		case !b.live() && l.hiddenKind(b) == Deleted:
			offsets = b.PEnd - first
		case offsets == 0:
			return errRecord
		}
		if b.live() {
			f.bytes += int64(b.Size())
		}
		records := min(offsets, int64(b.NumRecords()))
		f.end = first + offsets
		f.records += records
		f.kept += last
		last = 0
		switch {
		case b.MaxTimestamp() >= 0 && b.MaxTimestamp() < expired:
		case b.live():
			last = records
		default:
			f.kept += records
		}
		if f.end < b.PEnd {
			return errRecord
		}
		return nil
	})
	if errors.Is(err, errRecord) {
		err = nil
	}
	return f, err
}

// surveyBehindFront surveys a log as it will be after the detach.
func (l *log) surveyBehindFront(ctx context.Context, offsets []*Offset, conf configs) (*survey, error) {
	if conf.policy("compact") && !conf.policy("delete") { // the brokers refuse DeleteRecords
		return l.survey(ctx, offsets)
	}
	f, err := l.findFront(ctx, conf)
	if err != nil {
		return nil, err
	}
	f.goes = f.end > l.start && (f.kept == 0 || l.s.o.DiscardHidden)
	if f.goes {
		l.start = f.end
	}
	found, err := l.survey(ctx, offsets)
	if err != nil {
		return nil, err
	}
	// f.kept counts the records at the log's beginning that the source has deleted although they have not expired, and for which the
	// operator is asked. But retention.bytes deletes young records too, and the two clusters end their segments at different offsets.
	// If the rest of the log reaches half of that limit, retention is taken for the cause, and nobody is asked.
	limit, err := strconv.ParseInt(conf.get("retention.bytes"), 10, 64)
	sizeLimited := err == nil && limit >= 0 && conf.policy("delete")
	if sizeLimited && found.bytes-f.bytes >= limit/2 {
		f.kept = 0
	}
	found.front = f
	return found, nil
}

// checkFronts objects if the detach would bring deleted records back, or can't delete them.
func (s *Session) checkFronts(ctx context.Context, r *Report) error {
	wouldReappear := func(found *survey) bool { return found.front.kept > 0 && !found.front.goes }
	if i := slices.IndexFunc(r.surveys, wouldReappear); i >= 0 && !s.o.AsIs {
		r.object("the brokers still have %s in partition %d that the source has deleted, and would show them again: "+
			"add --discard-hidden to delete these last copies, or --as-is to keep them", plural.Of(r.surveys[i].front.records, "record"), i)
	}
	i := slices.IndexFunc(r.surveys, func(found *survey) bool { return found.front.goes })
	if i < 0 {
		return nil
	}
	denied, err := fill.Undeletable(ctx, r.surveys[i].broker(), []string{r.Topic})
	if len(denied) > 0 {
		r.object("Lockstep's user lacks DELETE on topic %s, whose logs must begin at the brokers where they do through Lockstep: grant that", r.Topic)
	}
	return err
}

// deleteFronts comes before the levelling, so that a command that is run again finds what is left.
func (s *Session) deleteFronts(ctx context.Context, r *Report) error {
	return inParallel(ctx, r.surveys, func(ctx context.Context, _ int, l *survey) error {
		if !l.front.goes {
			return nil
		}
		s.say("%s: deleting what lies in front of the log's start", l)
		if l.front.records > 0 && l.firstShown > l.Log.Start { // the start lies in a hole, and would move to the next record
			if err := s.writer.PutNotes(ctx, trimnote.Subject.New(l.Key(), trimnote.Of(l.PartitionState, l.Log.Start, l.front.end))); err != nil {
				return err
			}
		}
		var at kadm.Offsets
		at.AddOffset(l.Topic, l.Partition, l.front.end, -1)
		err := retry(ctx, func() error {
			answers, err := s.adm.DeleteRecords(ctx, at)
			return errors.Join(err, answers.Error())
		})
		if err != nil {
			return fmt.Errorf("delete what lies in front of the start of %s: %w", l, err)
		}
		return nil
	})
}
