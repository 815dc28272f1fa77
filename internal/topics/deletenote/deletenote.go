// Package deletenote defines the deletion note: the ledger note about a topic that was deleted on one of the two clusters. Most topics have
// no such note. The package also summarises the ledger entries of a topic's partitions.
package deletenote

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// note holds the state of a topic that was deleted on one cluster. This ledger entry is called the deletion note.
//
// When Lockstep cleans up after a deleted topic, it first writes the deletion note, and then removes the state of the topic's partition 0.
// Both writes go to the same ledger partition, so every instance reads them in that order.
var note = ledger.Declare[Deletion]("fate", ledger.AfterTopic, "ef731e1")

// Step is the stage that Lockstep has reached in handling a deleted topic. The stages lead from keeping the topic's copy, through deleting
// the copy, to removing the topic's ledger entries.
type Step string

// These are the steps.
const (
	Orphaned Step = "orphaned" // the source has deleted the topic, and the copy is kept
	Dropping Step = "dropping" // the copy is to be deleted
	Ending   Step = "ending"   // the copy is gone, and the instances are removing its ledger entries
	Ended    Step = "ended"    // the ledger entries have been removed

	// Unreadable stands for a deletion note that can't be decoded, and is never stored. Such a note must not be replaced, and the topic
	// must not be copied again, because the note's content is unknown.
	Unreadable Step = "unreadable"
)

// Cause is the reason why a mirrored topic was deleted. It is stored in the ledger, and decides whether the copy may be deleted and whether
// the topic may be mirrored again. Which deletion it explains depends on whether the copy still exists:
//   - While the copy exists, the Cause says why the source no longer has the topic: a client deleted it, or the source lost many topics at
//     once. The Cause is empty if the reason is unknown.
//   - Once the copy is gone, the Cause says why the copy was deleted.
type Cause string

// These are the causes.
const (
	Dropped Cause = "dropped" // the source had deleted the topic
	Lost    Cause = "lost"    // somebody deleted the copy while it was being mirrored
	Retired Cause = "retired" // the topic had failed over, and this cluster's clients deleted it

	ByClient Cause = "by-client" // a client has deleted the source's topic through a front
	// Disaster means that the source has lost many topics at once, so the copy is kept until an operator decides.
	Disaster Cause = "disaster"
)

// Deletion is the ledger note about a mirrored topic that was deleted on the source or on the destination. The note stores when and why the
// topic was deleted, and how far Lockstep has got with removing the copy and its ledger entries.
type Deletion struct {
	Topic  string    `json:"topic"`
	Mirror string    `json:"mirror"`
	Step   Step      `json:"step"`
	At     time.Time `json:"at"` // when the deletion was noticed
	// LocalID and SourceID are the topic's ids on this cluster and on the source. The note doesn't apply to a later topic with the same
	// name.
	LocalID    ledger.ID `json:"here"`
	SourceID   ledger.ID `json:"source"`
	Partitions int32     `json:"partitions"`

	Recreated bool   `json:"again,omitempty"` // the source has a new topic with the same name
	Error     string `json:"error,omitempty"` // why deleting the copy or reading the note failed

	Cause    Cause `json:"cause,omitempty"`
	Switched bool  `json:"switched,omitempty"` // a switch had moved the clients to this cluster
	Epoch    int32 `json:"epoch,omitempty"`    // the highest leader epoch that clients are known to have seen
}

// LedgerPartition returns the ledger partition that contains a topic's deletion note. The instance that owns this ledger partition
// maintains the note.
func LedgerPartition(topic string) int32 { return ledger.PartitionOf(topic, 0) }

// Of returns a topic's deletion note, or nil if there is none.
func Of(v ledger.Notes, topic string) *Deletion {
	f, err := note.Get(v, ledger.PartitionKey(topic, 0))
	if err != nil {
		return &Deletion{Topic: topic, Step: Unreadable, Error: err.Error()}
	}
	return f
}

// Err returns why the note can't be read, or nil. f may be nil.
func (f *Deletion) Err() error {
	if f == nil || f.Step != Unreadable {
		return nil
	}
	return fmt.Errorf("the ledger's note about the topic's deletion can't be read, so use the release that wrote it: %s", f.Error)
}

// All returns the ledger's entry about each deleted topic. It skips the entries that can't be decoded, because Lockstep must leave those
// unchanged.
func All(v *ledger.View) (out []*Deletion) {
	for _, n := range note.All(v) {
		if f, err := note.Read(n); err == nil {
			out = append(out, f)
		}
	}
	return out
}

// LeftoverTombstones returns tombstones for the ledger entries that become obsolete when the topic's copy is deleted, such as the stored
// configs of the source's topic. The result covers neither the partitions' states nor f itself.
func (f Deletion) LeftoverTombstones(v *ledger.View) (out []*ledger.Note) {
	for n := range v.EachNote {
		ends := false
		about, _, _ := strings.Cut(n.ID, "/")
		switch n.Scope() {
		case ledger.PerTopic, ledger.PerPartition:
			ends = about == f.Topic
		case ledger.PerOriginal:
			ends = about == f.Topic && f.Cause != Lost
		case ledger.PerTopicID:
			ends = !f.LocalID.IsZero() && about == f.LocalID.String()
		}
		if ends {
			out = append(out, n.Tombstone())
		}
	}
	return out
}

// Put stores the note.
func (f Deletion) Put(ctx context.Context, w *ledger.Writer) error {
	return w.PutNotes(ctx, note.New(ledger.PartitionKey(f.Topic, 0), f))
}

// Clear removes a topic's deletion note, and the note that has hidden its copy.
func Clear(ctx context.Context, v *ledger.View, w *ledger.Writer, topic string) error {
	notes := []*ledger.Note{note.Tombstone(ledger.PartitionKey(topic, 0))}
	if hiddenNote.Find(v, topic) != nil {
		notes = append(notes, hiddenNote.Tombstone(topic))
	}
	return w.PutNotes(ctx, notes...)
}

// CopyGone reports whether the topic's copy has been deleted. f may be nil.
func (f *Deletion) CopyGone() bool { return f != nil && (f.Step == Ending || f.Step == Ended) }

// RemovesEntries reports whether the topic's copy has been deleted, and its ledger entries are still being removed. f may be nil.
func (f *Deletion) RemovesEntries() bool { return f != nil && f.Step == Ending }

// AppliesTo reports whether the note is about the deletion of c's source topic, and the copy c still exists. f may be nil.
func (f *Deletion) AppliesTo(c Copy) bool {
	switch {
	case f == nil || f.Step == Unreadable:
		return false // The ledger has no readable deletion note.
	case f.CopyGone():
		return false // The copy that the note is about is gone.
	}
	// Begun means that the copy has been created on the destination. Both topic ids must match, because otherwise c is a later topic with
	// the same name.
	return c.Begun && f.LocalID == c.Here && f.SourceID == c.Source
}

// Orphan returns the deletion note of a topic that the source has deleted, if the copy has been neither deleted nor failed over yet. For
// any other topic, Orphan returns nil.
func Orphan(v *ledger.View, topic string) *Deletion {
	if f := Of(v, topic); f != nil {
		if c := CopyOf(v, topic); f.AppliesTo(c) && c.Follows {
			return f
		}
	}
	return nil
}

// Followed reports whether Lockstep has deleted a copy because the source had deleted the topic, and has yet to remove the copy's ledger
// entries. Those entries are no problem. f may be nil.
func (f *Deletion) Followed(v *ledger.View) bool {
	if !f.CopyGone() || f.Cause != Dropped {
		return false
	}
	c := CopyOf(v, f.Topic)
	return c.Begun && c.Here == f.LocalID && c.Source == f.SourceID
}

// CopyMissing reports whether somebody deleted the copy while it was being mirrored, and no new copy has begun.
func (f *Deletion) CopyMissing(v *ledger.View) bool {
	return f.Cause == Lost && (f.Step == Ending || !v.HasTopic(f.Topic))
}

// BlocksMirroring reports whether the source's topic must not be mirrored again, because clients deleted the copy after a failover.
// Mirroring is allowed again after a failback command, or when the clients return to the source. f may be nil.
func (f *Deletion) BlocksMirroring(v *ledger.View) bool {
	if !f.CopyGone() || f.Cause != Retired {
		return false
	}
	if c := v.Command(f.Topic, 0); c != nil && c.Desired == epoch.StateMirroring && f.Step == Ended {
		return false
	}
	return !f.Switched || v.ClientLocation(f.Mirror).OnThisCluster
}

// ErrKept means that the destination failed to delete a topic's copy.
var ErrKept = errors.New("the copy could not be deleted")

// Drop requests the deletion of the copy that f describes, and waits until the copy's ledger entries have been removed.
func Drop(ctx context.Context, v *ledger.View, w *ledger.Writer, f Deletion) error {
	f.Step = Dropping
	f.Error = ""
	for requested := false; ; {
		changed := v.Changed()
		switch c, now := CopyOf(v, f.Topic), Of(v, f.Topic); {
		case now.Err() != nil:
			return now.Err()
		case now != nil && now.Step == Ending:
		case !f.AppliesTo(c):
			return nil
		case requested && now.AppliesTo(c) && now.Error != "":
			return fmt.Errorf("%w: %s", ErrKept, now.Error)
		case !now.AppliesTo(c) || now.Step != Dropping:
			// The ledger doesn't show that the copy is to be deleted. Either f has not been written yet, or the instance that is
			// responsible for the topic has overwritten f.
			if err := f.Put(ctx, w); err != nil {
				return err
			}
			requested = true
		}
		if !ctxsync.Wait(ctx, changed) {
			return ctx.Err()
		}
	}
}
