package mirror

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A copy may begin later than its original without a loss. Each reason for that needs evidence about the very partition, because
// equal settings don't show what the brokers have done under earlier ones, or on an administrator's command.

// retentionLoss is the range [from, to) of offsets that only the source still
// has. Those below kept are past the source's own retention too. That part is
// normal, because brokers delete whole segments and the two logs roll at
// different offsets.
type retentionLoss struct {
	from, kept, to int64
	// unproven says that the range from kept on may be normal too, but that the evidence could not be had.
	unproven bool
}

func (l retentionLoss) oldest() completeness.Oldest {
	switch {
	case l.kept == l.to:
		return completeness.OldestKept
	case l.unproven:
		return completeness.OldestUnknown
	}
	return completeness.OldestLost
}

// lateStart is a copy that begins above the offset from which it should have the source's records.
type lateStart struct {
	partkey.Key
	front     logFront
	from, end int64
	tiered    bool // on either side, so the brokers' disks have only a part
	src, dst  topicrules.Retention
}

// judgeStarts returns the losses. A partition has none if the source has not told its timestamps.
func (w *retentionWatch) judgeStarts(ctx context.Context, source *ask.Picture, late []lateStart) (map[partkey.Key]retentionLoss, error) {
	byAge := map[int64][]partkey.Key{}
	for _, x := range late {
		byAge[x.src.Millis] = append(byAge[x.src.Millis], x.Key)
	}
	var failed error
	young := map[partkey.Key]int64{} // the source's first offset that is within its retention.ms
	for age, keys := range byAge {
		since := time.Now().UnixMilli() - age
		if since <= 0 {
			for _, k := range keys {
				young[k] = 0
			}
			continue
		}
		told := source.Offsets(ctx, logread.After(since), keys)
		maps.Insert(young, told.Known())
		failed = errors.Join(failed, told.Unanswered())
	}
	sizes := w.copySizes(ctx, source, slices.DeleteFunc(slices.Clone(late), func(x lateStart) bool {
		return x.src.Bytes == topicrules.Unlimited || x.tiered || young[x.Key] >= x.front.deleted
	}))
	losses := map[partkey.Key]retentionLoss{}
	for _, x := range late {
		first, told := young[x.Key]
		if !told {
			continue
		}
		size, sized := sizes[x.Key]
		losses[x.Key] = x.loss(first, size, sized, func(from, to int64) (bool, error) { return hasRecords(ctx, source, x.Key, from, to) })
	}
	return losses, failed
}

// loss weighs the evidence. young is the source's first offset that is within its retention.ms. size is that of the copy if sized is true,
// and hasRecords reads the source.
func (x lateStart) loss(young, size int64, sized bool, hasRecords func(from, to int64) (bool, error)) retentionLoss {
	to := x.front.deleted
	l := retentionLoss{from: x.from, kept: min(max(young, x.from), to), to: to}
	limited := x.src.Bytes != topicrules.Unlimited
	expired := l.kept == to
	atSizeLimit := limited && sized && size >= x.src.Bytes
	if expired || atSizeLimit {
		// The missing offsets are past the source's own retention.ms, or the copy has as much as its retention.bytes allows. Both are
		// normal, so no warning is due.
		l.kept = to
		return l
	}
	l.unproven = limited && !sized
	if !x.front.exact {
		found, err := hasRecords(l.kept, to)
		if err != nil {
			l.unproven = true
		} else if !found {
			l.kept = to
		}
	}
	l.unproven = l.unproven && !x.dst.Below(x.src) // an operator must hear of a copy that is told to keep less
	return l
}

// copySizes returns how many bytes of records the copies hold, as far as both clusters tell that.
func (w *retentionWatch) copySizes(ctx context.Context, source *ask.Picture, late []lateStart) map[partkey.Key]int64 {
	if len(late) == 0 {
		return nil
	}
	var names []string
	var keys []partkey.Key
	for _, x := range late {
		names = append(names, x.Topic)
		keys = append(keys, x.Key)
	}
	here, err := ask.Topics(ctx, w.s.m.client, names...)
	if err != nil {
		return nil
	}
	copies := here.Sizes(ctx, keys)
	originals := source.Sizes(ctx, keys)
	sizes := map[partkey.Key]int64{}
	for _, x := range late {
		onDisk, toldHere := copies[x.Key]
		original, toldThere := originals[x.Key]
		if toldHere && toldThere && x.end > x.from {
			sizes[x.Key] = x.holds(onDisk, original)
		}
	}
	return sizes
}

// unevenRecords is by how much the records of a copy may be larger than the average of its original.
const unevenRecords = 2

// holds corrects the size of a copy's files. After DeleteRecords, its first segment still has the deleted records. So the copy counts
// for no more than the share of the original that its offsets can have.
func (x lateStart) holds(onDisk, original int64) int64 {
	share := float64(x.end-x.front.deleted) / float64(x.end-x.from)
	return min(onDisk, int64(unevenRecords*share*float64(original)))
}

// These bound the search for a record among markers and aborted transactions.
const (
	holeChunks     = 8
	holeChunkBytes = 256 << 10
)

var (
	errHasRecord = errors.New("a record was found")
	errLongHole  = errors.New("no record was found at the beginning of a long range")
)

// hasRecords reports whether a range of a log has a committed record.
func hasRecords(ctx context.Context, cluster *ask.Picture, k partkey.Key, from, to int64) (bool, error) {
	leader, target, err := cluster.Leader(k.Topic, k.Partition)
	if err != nil {
		return false, err
	}
	chunks := 0
	read := func(at int64) (logread.Chunk, error) {
		chunks++
		if chunks > holeChunks {
			return logread.Chunk{}, errLongHole
		}
		return logread.Read(ctx, leader, logread.Query{Target: target, MaxBytes: holeChunkBytes, Committed: true}, at, to)
	}
	err = logread.Each(from, to, read, func(b protocol.Batch, aborted bool) error {
		if aborted || b.IsControl() || b.NumRecords() == 0 {
			return nil
		}
		return errHasRecord
	})
	if errors.Is(err, errHasRecord) {
		return true, nil
	}
	return false, err
}

// oldestRecords is the result of one round of the watch. It lacks the partitions whose comparison has failed.
type oldestRecords struct {
	at time.Time
	of map[partkey.Key]completeness.Oldest
}

// oldestLife is how long such a result is evidence.
const oldestLife = 4 * retentionEvery

// CompareRetention brings the result of [Manager.Oldest] up to date, unless that takes more than a few seconds.
func (m *Manager) CompareRetention(ctx context.Context, mirror string) {
	s := m.source(mirror)
	if s != nil {
		s.refreshRetention(ctx)
	}
}

// Oldest says whether the copies of a mirror's partitions have the oldest records that the source keeps. It asks no cluster, and the
// caller must not change the result.
func (m *Manager) Oldest(mirror string) map[partkey.Key]completeness.Oldest {
	s := m.source(mirror)
	if s == nil || s.retention.Load() == nil {
		return nil
	}
	found := s.retention.Load().oldest.Load()
	if found == nil || time.Since(found.at) > oldestLife {
		return nil
	}
	return found.of
}
