// Package latenote holds the ledger's notes about late records: those that a source has and a STOPPED partition
// lacks. The partition's owner counts them, and `lockstep late` notes how far it has appended them.
package latenote

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Each of the two notes has one writer, so neither can overwrite the other's news.
var (
	// SeenNote holds how far the source has been written to after a stop.
	SeenNote = ledger.Declare[Seen]("late", ledger.PerPartition, "9fd705b")
	// AppendedNote holds how far late records have been appended.
	AppendedNote = ledger.Declare[Appended]("late-appended", ledger.PerPartition, "9fd705b")
)

// Seen is what a partition's owner last found at the source.
type Seen struct {
	Stop time.Time `json:"stop"` // identifies the stop: its Left.At
	From int64     `json:"from"` // the first source offset that is not here
	End  int64     `json:"end"`  // the source's high watermark
	At   time.Time `json:"at"`   // when that end was first seen
	// Over is set once the source mirrors from here. Its log then grows by our
	// own records, and its failback has cut the late ones.
	Over bool `json:"over,omitempty"`
}

// Appended says how far the source's late records have been appended here.
type Appended struct {
	Stop    time.Time `json:"stop"`
	Next    int64     `json:"next"` // the source offset to go on with
	Records int64     `json:"records"`
}

// Stopped reports whether r is a STOPPED partition that knows where it left its source.
func Stopped(r *ledger.PartitionState) bool {
	return r != nil && r.State == epoch.StateStopped && r.Left != nil && r.Left.Offset >= 0
}

// SeenOf returns what is known about the source of a [Stopped] partition. In place of a note that can't be read it
// returns what the stop knew, so the owner notes anew what the source has gained since.
func SeenOf(v *ledger.View, r *ledger.PartitionState) Seen {
	if s, _ := SeenNote.Get(v, r.Key()); s != nil && s.Stop.Equal(r.Left.At) {
		return *s
	}
	return Seen{Stop: r.Left.At, From: r.Left.Offset, End: max(r.Left.SourceEnd, r.Left.Offset), At: r.Left.Heard}
}

// AppendedOf returns how far the late records of a [Stopped] partition have been appended.
func AppendedOf(v *ledger.View, r *ledger.PartitionState) (Appended, error) {
	if a, err := AppendedNote.Value(v, r.Key()); err != nil || a.Stop.Equal(r.Left.At) {
		return a, err
	}
	return Appended{Stop: r.Left.At}, nil
}

// Count is how much a STOPPED partition lacks of its source.
type Count struct {
	// Offsets are on the source and not here. Transaction markers and aborted
	// records have offsets too, so there may be fewer records.
	Offsets   int64     `json:"offsets"`
	SourceEnd int64     `json:"source_end"`
	Seen      time.Time `json:"seen,omitzero"` // when that end was first seen
	Appended  int64     `json:"appended"`      // records that were appended here
}

// CountOf returns a partition's count, or nil if no late record is known.
func CountOf(v *ledger.View, r *ledger.PartitionState) *Count {
	if !Stopped(r) {
		return nil
	}
	s := SeenOf(v, r)
	a, _ := AppendedOf(v, r) // an unreadable note only makes the count too high
	if s.Over {
		return nil // The source has failed back, which has cut its late records. Its log now grows by copies from this cluster.
	}
	if s.End <= s.From && a.Records == 0 {
		return nil // No late record was seen on the source, and none was appended here.
	}
	return &Count{Offsets: max(s.End-max(s.From, a.Next), 0), SourceEnd: max(s.End, a.Next), Seen: s.At, Appended: a.Records}
}

// FailedBack reports whether the source has mirrored a partition from cluster
// self since it stopped here. theirs is its entry in the source's ledger, or nil.
func FailedBack(self string, ours *ledger.PartitionState, theirs *ledger.Partition) bool {
	if theirs == nil || theirs.Record == nil {
		return false
	}
	r := theirs.Record
	if r.SourceCluster != self && !slices.Contains(r.Path, self) {
		return false
	}
	if r.State != epoch.StateStopped {
		// A start that has cut nothing yet can still be called off.
		return r.Log.Open() != nil && r.Log.Open().Kind != epoch.Native
	}
	return r.Left != nil && (r.Left.Epoch > ours.Left.Epoch || r.Left.At.After(ours.Left.At))
}

// Forks returns, by record key, the offset from which the source's log differs
// from what was mirrored. That is below the stop's offset if the source lost
// the end of its log in a crash, and gave the same offsets to new records.
// A partition for which the source gave no answer is missing.
func Forks(ctx context.Context, source *kadm.Client, recs []*ledger.PartitionState) map[string]int64 {
	out := map[string]int64{}
	var req kadm.OffsetForLeaderEpochRequest
	for _, r := range recs {
		if r.Left.Epoch < 0 {
			out[r.Key()] = r.Left.Offset
			continue
		}
		req.Add(r.Topic, r.Partition, r.Left.Epoch)
	}
	if len(req) == 0 {
		return out
	}
	got, _ := source.OffsetForLeaderEpoch(ctx, req) // the brokers that answered count
	for _, r := range recs {
		a, ok := got[r.Topic][r.Partition]
		if !ok || a.Err != nil {
			continue
		}
		fork := r.Left.Offset
		if a.EndOffset >= 0 {
			fork = min(fork, a.EndOffset)
			// The source may have lost whole epochs, and then answers for an older one.
			for _, e := range r.Log.Chain {
				if a.LeaderEpoch >= 0 && e.Epoch > a.LeaderEpoch {
					fork = min(fork, e.Start)
				}
			}
		}
		out[r.Key()] = fork
	}
	return out
}
