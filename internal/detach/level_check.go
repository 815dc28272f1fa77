package detach

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// PartitionWait describes a detached partition for which applications that store their own offsets must stay on Lockstep for now. The
// brokers number the records from before the detach differently than Lockstep does. An application may still have stored the offset of such
// a record, and would resume at the wrong record without Lockstep.
type PartitionWait struct {
	Partition int32 `json:"partition"`
	// NeedsRecord means that no record has been written to the partition since the detach made its offsets jump.
	NeedsRecord bool `json:"record,omitempty"`
	// Readers are the ids of the clients that still read records from before the detach through Lockstep.
	Readers []string `json:"readers,omitempty"`
	// Instances are the instances that have not reported which clients read through them.
	Instances []string `json:"instances,omitempty"`
}

// checkLevel checks whether a topic can be detached while its clients keep running. It adds each problem that prevents such a detach to
// r.Obstacles.
func (s *Session) checkLevel(ctx context.Context, r *Report, parts []*ledger.Partition, conf configs) error {
	if s.o.Translate || s.o.Rewrite {
		r.addObstacle("a detach with the same offsets has begun: finish it, or run %s first", problem.Run("detach --undo --topic", r.Topic))
	}
	for _, p := range parts {
		switch lead := p.Log.Lead(); {
		case s.view.WritesBlocked(p) || s.view.ReadersMustWait(p):
			r.addObstacle("a switch is not decided yet: look at %s", problem.Run("status"))
			return nil
		case lead < 0:
			r.addObstacle("partition %d is %s behind at the brokers, because its source had more holes than same_offsets left room for: "+
				"stop its consumers and add --translate", p.Partition, plural.Of(-lead, "offset"))
			return nil
		}
	}
	// Discard the converted group offsets that an interrupted detach has stored, because they are computed again from the current commits.
	r.Groups = []Translation{}
	if err := s.scanAll(ctx, r, parts, r.planTranslations(r.groups), conf); err != nil {
		return err
	}
	r.Jumps = slices.ContainsFunc(r.scans, (*logScan).differsBeforeJump)
	r.findGroupWaits(func(_ string, partition int32, _ int64) bool { return r.scans[partition].differsBeforeJump() })
	s.checkInstances(r)
	s.checkOffsets(r)
	if err := s.checkPrefixes(ctx, r); err != nil {
		return err
	}
	// Ignore the records whose only difference is protocol.DeltaHeader. The mirror adds this header to batches with gaps between their
	// offsets, as compaction leaves them. An unknown header harms no consumer, and otherwise every compacted topic would need `detach
	// --rewrite`.
	for _, found := range r.scans {
		found.differences = slices.DeleteFunc(slices.Clone(found.differences), func(d Difference) bool { return d.Kind == Header })
	}
	if !s.o.AsIs && slices.ContainsFunc(r.scans, func(found *logScan) bool { return len(found.differences) > 0 }) {
		r.checkReaders(conf, r.groups)
	}
	return s.checkRights(ctx, r, false)
}

// checkDetached finds the clients that can't bypass Lockstep yet, for a topic that has already been detached while its clients kept
// running.
func (s *Session) checkDetached(ctx context.Context, r *Report) error {
	if r.Unfinished {
		s.checkInstances(r)
	}
	return s.findWaits(ctx, r)
}

// findWaits finds the applications and groups that can't bypass Lockstep yet after a detach, and lists them in r.Waits and r.GroupWaits. It
// checks only the partitions in which the brokers number the records from before the detach differently than Lockstep does.
//
// An application stores the offset after the last record that it has read or written. That offset is valid at the brokers only if the
// record is newer than the detach. So a partition is not ready until it has received a record since the detach.
func (s *Session) findWaits(ctx context.Context, r *Report) error {
	r.findGroupWaitsSameOffsets()
	census := clientnote.All(s.view, time.Now())
	waits := make([]PartitionWait, len(r.SameFrom))
	err := inParallel(ctx, r.SameFrom, func(ctx context.Context, i int, same int64) error {
		if same == 0 {
			return nil
		}
		w := PartitionWait{Partition: int32(i), Instances: census.Silent}
		for _, st := range census.Stragglers {
			if st.Topic == r.Topic && st.Partition == w.Partition {
				w.Readers = append(w.Readers, st.Client)
			}
		}
		l, err := s.open(ctx, r.Topic, w.Partition)
		if err != nil {
			return err
		}
		if l.Log.Lead() != 0 {
			return fmt.Errorf("%s has lost records from before the detach in an unclean election, "+
				"so its offsets differ again: move its clients now", l)
		}
		written, err := l.writtenSince(ctx, same)
		w.NeedsRecord = !written
		waits[i] = w
		return err
	})
	r.Waits = slices.DeleteFunc(waits, func(w PartitionWait) bool { return !w.NeedsRecord && len(w.Readers)+len(w.Instances) == 0 })
	return err
}

var errRecordFound = errors.New("a record")

// writtenSince reports whether the log has had a committed record at or above an offset.
func (l *log) writtenSince(ctx context.Context, from int64) (bool, error) {
	if l.start > from {
		return true, nil
	}
	err := logread.Each(from, l.stable, func(at int64) (logread.Chunk, error) {
		return l.read(ctx, at, l.stable, true)
	}, func(b protocol.Batch, aborted bool) error {
		if aborted || b.IsControl() || b.NumRecords() == 0 {
			return nil
		}
		return errRecordFound
	})
	if errors.Is(err, errRecordFound) {
		return true, nil
	}
	return false, err
}

// checkUnlevel checks whether a detach can be undone, for a topic that was detached while its clients kept running. It adds each problem
// that prevents the undo to r.Obstacles.
func (s *Session) checkUnlevel(r *Report) {
	if r.State != ledger.Detached {
		return
	}
	if r.Unfinished {
		r.addObstacle("some groups may still lack their new offsets: run %s first", problem.Run("detach --topic", r.Topic))
		return
	}
	d := s.view.Detachment(r.Topic)
	for _, g := range r.groups {
		var below []string
		for _, p := range slices.Sorted(maps.Keys(g.offsets)) {
			if g.offsets[p].At < d.SameFrom(p) {
				below = append(below, fmt.Sprint(p))
			}
		}
		if len(below) > 0 {
			r.addObstacle("group %s stands at an offset of the brokers that Lockstep would take for another record, in partition %s: "+
				"let it read on, or name it in --skip-group if it stays at the brokers", problem.Quoted(g.Group), strings.Join(below, ", "))
		}
	}
}
