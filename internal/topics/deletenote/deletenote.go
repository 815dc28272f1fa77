// Package deletenote holds the ledger's note about a topic that was deleted on one of the two clusters, and sums up the
// records of a topic. Most topics have no such note.
package deletenote

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// note holds what has become of a topic that was deleted on one cluster. Its id is the key of the topic's first record,
// so both lie in one ledger partition. A view that lacks the record because the topic has ended therefore has the note.
var note = ledger.Declare[Fate]("fate", ledger.AfterTopic, "ef731e1")

// Step says how far a topic's end has come.
type Step string

// These are the steps.
const (
	Orphaned Step = "orphaned" // the source has deleted the topic, and the copy is kept
	Dropping Step = "dropping" // the copy is to be deleted
	Ending   Step = "ending"   // the copy is gone, and each owner removes its records
	Ended    Step = "ended"    // the records are removed

	// Unreadable is never stored. It stands for a note that may say anything, so nothing may replace it or begin a copy.
	Unreadable Step = "unreadable"
)

// Cause says why a topic's copy is gone. While the copy is still here, it says why the source lacks the topic, and is
// empty if that is not known.
type Cause string

// These are the causes.
const (
	Dropped Cause = "dropped" // the source had deleted the topic
	Lost    Cause = "lost"    // somebody deleted the copy while it followed the source
	Retired Cause = "retired" // the topic belonged to this cluster's clients, and they deleted it

	ByClient Cause = "by-client" // a client has deleted the source's topic through a front
	Disaster Cause = "disaster"  // the source has lost much at once, so the copy stays until an operator decides
)

// Fate is the note.
type Fate struct {
	Topic  string    `json:"topic"`
	Mirror string    `json:"mirror"`
	Step   Step      `json:"step"`
	At     time.Time `json:"at"` // when the deletion was noticed
	// Here and Source are the topic's ids on both clusters. The note says nothing about a later topic of its name.
	Here       ledger.ID `json:"here"`
	Source     ledger.ID `json:"source"`
	Partitions int32     `json:"partitions"`

	Again bool   `json:"again,omitempty"` // the source has a new topic of that name
	Error string `json:"error,omitempty"` // why the copy could not be deleted, or the note read

	Cause    Cause `json:"cause,omitempty"`
	Switched bool  `json:"switched,omitempty"` // a switch had moved the clients here
	Epoch    int32 `json:"epoch,omitempty"`    // the highest leader epoch that clients are known to have seen
}

// Home returns the ledger partition whose owner looks after a topic's note.
func Home(topic string) int32 { return ledger.PartitionOf(topic, 0) }

// Of returns a topic's note, or nil.
func Of(v *ledger.View, topic string) *Fate {
	f, err := note.Get(v, ledger.PartitionKey(topic, 0))
	if err != nil {
		return &Fate{Topic: topic, Step: Unreadable, Error: err.Error()}
	}
	return f
}

// Err returns why the note can't be read, or nil. f may be nil.
func (f *Fate) Err() error {
	if f == nil || f.Step != Unreadable {
		return nil
	}
	return fmt.Errorf("the ledger's note about the topic's deletion can't be read, so use the release that wrote it: %s", f.Error)
}

// All returns the notes that can be read. The others call for no action.
func All(v *ledger.View) (out []*Fate) {
	for _, n := range note.All(v) {
		if f, err := note.Read(n); err == nil {
			out = append(out, f)
		}
	}
	return out
}

// Leftovers returns tombstones for the notes that end with the copy that f is about.
func (f Fate) Leftovers(v *ledger.View) (out []*ledger.Note) {
	for n := range v.EachNote {
		ends := false
		about, _, _ := strings.Cut(n.ID, "/")
		switch n.Scope() {
		case ledger.PerTopic, ledger.PerPartition:
			ends = about == f.Topic
		case ledger.PerOriginal:
			ends = about == f.Topic && f.Cause != Lost
		case ledger.PerTopicID:
			ends = !f.Here.IsZero() && about == f.Here.String()
		}
		if ends {
			out = append(out, n.Tombstone())
		}
	}
	return out
}

// Put stores the note.
func (f Fate) Put(ctx context.Context, w *ledger.Writer) error {
	return w.PutNotes(ctx, note.New(ledger.PartitionKey(f.Topic, 0), f))
}

// Clear removes a topic's note.
func Clear(ctx context.Context, w *ledger.Writer, topic string) error {
	return w.PutNotes(ctx, note.Tombstone(ledger.PartitionKey(topic, 0)))
}

// Over reports whether the copy is gone. f may be nil.
func (f *Fate) Over() bool { return f != nil && (f.Step == Ending || f.Step == Ended) }

// About reports whether the note says that the source has deleted the original of c. f may be nil.
func (f *Fate) About(c Copy) bool {
	switch {
	case f == nil || f.Step == Unreadable:
		return false // The ledger tells of no deletion that can be read.
	case f.Over():
		return false // The copy that the note is about is gone.
	}
	// Begun says that the destination has had c's topic. Both topic ids must match, or c is a later topic of the same name.
	return c.Begun && f.Here == c.Here && f.Source == c.Source
}

// Orphan returns the note of a topic that the source has deleted, while nobody has decided about its copy. For any
// other topic it returns nil.
func Orphan(v *ledger.View, topic string) *Fate {
	if f := Of(v, topic); f != nil {
		if c := CopyOf(v, topic); f.About(c) && c.Follows {
			return f
		}
	}
	return nil
}

// Missing reports whether somebody has deleted a copy that followed its source, and no new one has begun.
func (f *Fate) Missing(v *ledger.View) bool {
	return f.Cause == Lost && (f.Step == Ending || !v.HasTopic(f.Topic))
}

// Barred reports whether the source's topic must not be mirrored again, because clients have deleted it here. A start
// lifts that, and so does the clients' return to the source. f may be nil.
func (f *Fate) Barred(v *ledger.View) bool {
	if !f.Over() || f.Cause != Retired {
		return false
	}
	if c := v.Command(f.Topic, 0); c != nil && c.Desired == epoch.StateMirroring && f.Step == Ended {
		return false
	}
	return !f.Switched || v.ClientLocation(f.Mirror).OnThisCluster
}

// ErrKept means that the destination has not deleted a copy.
var ErrKept = errors.New("the copy could not be deleted")

// Drop has the copy that f is about deleted, and waits until the ledger has forgotten it.
func Drop(ctx context.Context, v *ledger.View, w *ledger.Writer, f Fate) error {
	f.Step = Dropping
	f.Error = ""
	for asked := false; ; {
		changed := v.Changed()
		switch c, now := CopyOf(v, f.Topic), Of(v, f.Topic); {
		case now.Err() != nil:
			return now.Err()
		case now != nil && now.Step == Ending:
		case !f.About(c):
			return nil
		case asked && now.About(c) && now.Error != "":
			return fmt.Errorf("%w: %s", ErrKept, now.Error)
		case !now.About(c) || now.Step != Dropping: // the note's owner may have overwritten the request
			if err := f.Put(ctx, w); err != nil {
				return err
			}
			asked = true
		}
		if !turn.Wait(ctx, changed) {
			return ctx.Err()
		}
	}
}
