// Package latenote defines the ledger notes about diverged records. These are records that the former source has, and that a STOPPED
// partition lacks. The instance that mirrored the partition stores the offset at which the diverged records end. The command `lockstep late
// append` writes these records to the STOPPED partition, and stores its progress.
package latenote

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// There are two separate notes so that each has only one writer, and no writer can overwrite the other's updates.
var (
	// SeenNote holds where the former source's log ends after a failover.
	SeenNote = ledger.Declare[Seen]("late", ledger.PerPartition, "9fd705b")
	// AppendedNote holds how far diverged records have been appended to the destination.
	AppendedNote = ledger.Declare[Appended]("late-appended", ledger.PerPartition, "9fd705b")
)

// Seen is the ledger note that holds the range of a partition's diverged records, as Lockstep last observed it on the former source. It
// lets commands count the diverged records without querying the source.
type Seen struct {
	FailoverAt time.Time `json:"stop"` // identifies the failover; equals Left.At in the partition's state
	From       int64     `json:"from"` // the first offset of the source that was not mirrored
	End        int64     `json:"end"`  // the source's high watermark
	At         time.Time `json:"at"`   // when End was first observed
	// FailedBack is set once the former source has failed back, which truncates its diverged records. From then on, its log grows only by
	// mirrored records, which don't count as diverged.
	FailedBack bool `json:"over,omitempty"`
}

// Appended is the ledger note with the progress of `lockstep late append` in one partition. That command copies diverged records from the
// former source to the end of the destination's partition. The next run continues where the note says.
type Appended struct {
	FailoverAt time.Time `json:"stop"`
	Next       int64     `json:"next"` // the source's offset at which the next append continues
	Records    int64     `json:"records"`
}

// Stopped reports whether a partition is STOPPED, and the offset at which its mirroring ended is known.
func Stopped(r *ledger.PartitionState) bool {
	return r != nil && r.State == epoch.StateStopped && r.Left != nil && r.Left.Offset >= 0
}

// SeenOf returns the last observed range of diverged records for a [Stopped] partition. The range comes from [SeenNote]. If that note is
// missing or unreadable, SeenOf returns the range that was known at the failover. If the source's log has grown beyond that range, the
// instance that mirrored the partition will store a new note.
func SeenOf(v *ledger.View, r *ledger.PartitionState) Seen {
	if s, _ := SeenNote.Get(v, r.Key()); s != nil && s.FailoverAt.Equal(r.Left.At) {
		return *s
	}
	return Seen{FailoverAt: r.Left.At, From: r.Left.Offset, End: max(r.Left.SourceEnd, r.Left.Offset), At: r.Left.Heard}
}

// AppendedOf returns how far `lockstep late append` has copied a partition's diverged records to the destination. [Stopped] must be true
// for r.
func AppendedOf(v *ledger.View, r *ledger.PartitionState) (Appended, error) {
	if a, err := AppendedNote.Value(v, r.Key()); err != nil || a.FailoverAt.Equal(r.Left.At) {
		return a, err
	}
	return Appended{FailoverAt: r.Left.At}, nil
}

// Count says how many diverged records a STOPPED partition has on the former source, and how many of them `lockstep late append` has copied
// to the destination. Lockstep reports it to the operator.
type Count struct {
	// Offsets counts the offsets that the source has and this cluster lacks. Transaction markers and aborted records have offsets too, so
	// there may be fewer records.
	Offsets   int64     `json:"offsets"`
	SourceEnd int64     `json:"source_end"`
	Seen      time.Time `json:"seen,omitzero"` // when SourceEnd was first observed
	Appended  int64     `json:"appended"`      // the number of diverged records that were appended to this cluster
}

// CountOf counts a partition's diverged records on the former source. It returns nil if no diverged record is known.
func CountOf(v *ledger.View, r *ledger.PartitionState) *Count {
	if !Stopped(r) {
		return nil
	}
	s := SeenOf(v, r)
	// If the note with the append's progress is unreadable, the appended records still count as missing. That only makes the count too
	// high.
	a, _ := AppendedOf(v, r)
	if s.FailedBack {
		return nil // The source has failed back, which has truncated its diverged records. Its log now grows by copies from this cluster.
	}
	if s.End <= s.From && a.Records == 0 {
		return nil // No diverged record was observed on the source, and `lockstep late append` has copied none to this cluster.
	}
	return &Count{Offsets: max(s.End-max(s.From, a.Next), 0), SourceEnd: max(s.End, a.Next), Seen: s.At, Appended: a.Records}
}

// FailedBack reports whether a partition's former source has failed back after the partition's failover. That is so if the former source
// has mirrored the partition from the destination after that failover. The first parameter is the destination's cluster id. ours is the
// partition's state in the destination's ledger. theirs is its entry in the former source's ledger, or nil.
func FailedBack(self string, ours *ledger.PartitionState, theirs *ledger.Partition) bool {
	if theirs == nil || theirs.Record == nil {
		return false
	}
	r := theirs.Record
	if r.SourceCluster != self && !slices.Contains(r.Path, self) {
		return false
	}
	if r.State != epoch.StateStopped {
		// A failback that has not truncated anything yet can still be cancelled, so it doesn't count.
		return r.Log.Open() != nil && r.Log.Open().Kind != epoch.Native
	}
	return r.Left != nil && (r.Left.Epoch > ours.Left.Epoch || r.Left.At.After(ours.Left.At))
}

// DivergeOffsets returns, for each partition, the offset from which the source's log differs from the copy. Normally that is the offset at
// which the failover ended the mirroring. It is lower if the source lost the end of its log in a crash, and reused the offsets for new
// records. The result's keys are the partitions' keys in the ledger. A partition is missing if the source didn't respond for it.
func DivergeOffsets(ctx context.Context, source *kadm.Client, states []*ledger.PartitionState) map[string]int64 {
	out := map[string]int64{}
	var req kadm.OffsetForLeaderEpochRequest
	for _, r := range states {
		if r.Left.Epoch < 0 {
			out[r.Key()] = r.Left.Offset
			continue
		}
		req.Add(r.Topic, r.Partition, r.Left.Epoch)
	}
	if len(req) == 0 {
		return out
	}
	got, _ := source.OffsetForLeaderEpoch(ctx, req) // use the responses that have arrived, even if some brokers failed
	for _, r := range states {
		a, ok := got[r.Topic][r.Partition]
		if !ok || a.Err != nil {
			continue
		}
		offset := r.Left.Offset
		if a.EndOffset >= 0 {
			offset = min(offset, a.EndOffset)
			// If the source has lost whole leader epochs, its response is for an older epoch than the requested one.
			for _, e := range r.Log.Chain {
				if a.LeaderEpoch >= 0 && e.Epoch > a.LeaderEpoch {
					offset = min(offset, e.Start)
				}
			}
		}
		out[r.Key()] = offset
	}
	return out
}
