package groups

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A group's offsets are copied only after its application's output is mirrored, and another instance may mirror that output. So each
// instance needs to know how far the others have copied. Their positions in the ledger (checkpoints) are not enough: they are stored only
// every five seconds, and omit the records that wait behind an open transaction. So instances that share a mirror also publish in the
// ledger how far they have copied beyond their checkpoints. An instance that mirrors all partitions publishes nothing.

// progressNote holds how far an instance has copied beyond its checkpoints. A checkpoint is a partition's mirroring position, which is
// stored in the ledger only every few seconds.
var progressNote = ledger.Declare[publishedProgress]("groups-reach", ledger.PerMirror, "9fd705b")

// publishedProgress is the note in the ledger in which an instance publishes how far it has mirrored its partitions. Other instances need
// it to decide when they may copy group offsets. It holds [CopyProgress.Copied] and [CopyProgress.StateEpoch] by topic and partition. A
// partition's entry becomes invalid when a truncation or a move to another instance raises StateEpoch.
type publishedProgress map[string]map[int32][2]int64

// progressNoteID returns the id of the ledger note in which an instance publishes how far it has mirrored. The id consists of the mirror's
// name and n. The instances divide the partitions of the ledger topic among themselves, and n is the lowest that this instance has. The
// instance id is not used, because it may change with every restart, which would leave old notes behind.
func (s *Sync) progressNoteID(n int32) string { return s.o.Mirror + "/" + strconv.Itoa(int(n)) }

// copyProgress returns how far each partition of the mirror is copied, including the progress that other instances have published.
func (s *Sync) copyProgress() map[partkey.Key]CopyProgress { return s.withPeers(s.o.Progress()) }

// withPeers updates a map that says how far each partition is mirrored, and returns the map. For other instances' partitions, it adds the
// newer positions that those instances have published in the ledger.
func (s *Sync) withPeers(progress map[partkey.Key]CopyProgress) map[partkey.Key]CopyProgress {
	for n := range int32(ledger.Partitions) {
		peer, _ := progressNote.Shared(s.o.Notes, s.progressNoteID(n)) // An unreadable note is ignored, so the checkpoints in the ledger apply.
		if peer == nil {
			continue
		}
		for topic, ps := range *peer {
			for p, published := range ps {
				k := partkey.Of(topic, p)
				if r, ok := progress[k]; ok && !r.Owned && r.StateEpoch == published[1] {
					r.Copied = max(r.Copied, published[0])
					progress[k] = r
				}
			}
		}
	}
	return progress
}

// publishProgress keeps writing to the ledger how far this instance has mirrored each partition. The other instances need that to copy
// group offsets. An application may have written its output to any partition, and its commit is copied only after that output.
func (s *Sync) publishProgress(ctx context.Context) {
	var idle skipPeriod
	var progress map[partkey.Key]CopyProgress
	for next := cycleInterval; ctx.Err() == nil; s.waitToPublish(ctx, next) {
		switch {
		case !s.hasGroups.Load() && !s.fenced():
			continue // The source has no selected group and no switch is FENCED, so no instance needs the progress.
		case s.canSkip(idle):
			continue // Nothing that the other instances need to know has changed since the last iteration.
		case s.ownsAll():
			continue // No other instance has a partition.
		}

		own := publishedProgress{}
		lowest := int32(ledger.Partitions)
		// shared says whether other instances mirror some of the partitions. Normally the loop below finds that out. But while a switch is
		// FENCED, the loop doesn't see idle topics, so other instances are assumed to exist.
		shared := s.fenced()
		idle = s.newSkipPeriod(len(progress))
		progress = s.fencedProgress()
		for k, r := range progress {
			if !r.Owned {
				shared = true
				continue
			}
			lowest = min(lowest, ledger.PartitionOf(k.Topic, k.Partition))
			if r.Copied > r.Stored {
				if own[k.Topic] == nil {
					own[k.Topic] = map[int32][2]int64{}
				}
				own[k.Topic][k.Partition] = [2]int64{r.Copied, r.StateEpoch}
			}
		}
		next = max(cycleInterval, 2*perItem*time.Duration(len(progress)))
		idle.ignoreMoves = !shared
		if !shared || len(own) == 0 {
			continue
		}
		note := progressNote.New(s.progressNoteID(lowest), own)
		if old := progressNote.Find(s.o.Notes, note.ID); old != nil && bytes.Equal(old.Value, note.Value) {
			continue
		}
		if err := s.putNotes(ctx, note); err != nil && ctx.Err() == nil {
			s.log.Warn("other instances can't be told how far this one is, so their groups follow later", "err", err)
			next = requestTimeout
		}
	}
}

func (s *Sync) ownsAll() bool {
	if s.o.Versions == nil {
		return false
	}
	version, _ := s.o.Versions()
	return !slices.Contains(version.Owned[:], false)
}

// waitToPublish sleeps for d, and returns early if a switch becomes FENCED. While a switch is FENCED, it sleeps for only a tenth of d. The
// switch is then waiting for each instance to publish how far it has mirrored.
func (s *Sync) waitToPublish(ctx context.Context, d time.Duration) {
	if s.fenced() {
		backoff.Sleep(ctx, d/10)
		return
	}
	for over := time.After(d); !s.fenced(); {
		select {
		case <-s.publish:
		case <-over:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (s *Sync) putNotes(ctx context.Context, notes ...*ledger.Note) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.o.PutNotes(ctx, notes...)
}
