package ledger

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
)

// Note is a general-purpose ledger entry with a JSON value, identified by a subject and an id. Other packages use notes to share their own
// state between instances, and define the value's type by declaring a [Subject]. Any instance may write a note, and the last write wins. If
// the meaning of a value changes, it needs a new subject.
//
// A [View] returns the same *Note until the entry is written again.
type Note struct {
	Subject string // the kind of note; it contains no slash
	ID      string
	Value   json.RawMessage // nil deletes the note

	err    error        // why the entry can't be read or written
	shared atomic.Value // the decoded value, cached by [Subject.Shared]
}

// MaxNoteBytes bounds a note's value, below the 1 MiB that brokers accept by default.
const MaxNoteBytes = 900 << 10

// noteJSON is the JSON form in which a general-purpose entry ([Note]) is stored in the ledger topic. It wraps the note's value and adds the
// format version.
type noteJSON struct {
	V     int             `json:"v"`
	Value json.RawMessage `json:"value"`
}

// noteKey identifies a general-purpose ledger entry ([Note]) by its subject and its id. It is the key of the maps that keep notes in
// memory.
type noteKey struct{ subject, id string }

func noteKeyOf(k Key) noteKey {
	subject, id, _ := strings.Cut(k.ID, "/")
	return noteKey{subject, id}
}

// Key is the note's key in the ledger topic.
func (n *Note) Key() string { return notePrefix + n.Subject + "/" + n.ID }

// matches reports whether the note's subject matches a pattern that contains one * as a wildcard.
func (n *Note) matches(pattern string) bool {
	_, ok := matchWildcard(pattern, n.Subject)
	return ok
}

// Tombstone returns a Note that deletes n from the ledger when it is written.
func (n *Note) Tombstone() *Note { return &Note{Subject: n.Subject, ID: n.ID} }

// Topic returns the name of the topic that the note is about, or "". If this release doesn't know the kind of note, Topic assumes that n.ID
// begins with a topic, and returns n.ID up to its first slash.
func (n *Note) Topic() (topic string) {
	switch n.Scope() {
	case PerTopic, PerPartition, PerOriginal, AfterTopic, Undeclared:
		topic, _, _ = strings.Cut(n.ID, "/")
	}
	return topic
}

// Encode returns the value to store in the ledger topic. The value is nil for a tombstone.
func (n *Note) Encode() ([]byte, error) {
	if n.Value == nil {
		return nil, n.err
	}
	return marshal(KindNote, n.Key(), &noteJSON{Value: n.Value})
}

func decodeNote(k Key, value []byte) (*Note, error) {
	j := noteJSON{Value: json.RawMessage("null")}
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	key := noteKeyOf(k)
	return &Note{Subject: key.subject, ID: key.id, Value: j.Value}, nil
}

// Note returns the general-purpose entry with the given subject and id, or nil if there is none. It takes no lock.
func (v *View) Note(subject, id string) *Note {
	found, _ := v.notes.Load(noteKey{subject, id})
	n, _ := found.(*Note)
	return n
}

// PutNotes writes notes to the ledger, and returns when this instance has read them back. After an error, some of the notes may have been
// stored.
func (w *Writer) PutNotes(ctx context.Context, notes ...*Note) error {
	var by entriesByPartition
	for _, n := range notes {
		k, err := ParseKey([]byte(n.Key()))
		if err != nil {
			return err
		}
		if len(n.Value) > MaxNoteBytes {
			return fmt.Errorf("ledger entry %q has %d bytes, and at most %d fit", k, len(n.Value), MaxNoteBytes)
		}
		value, err := n.Encode()
		if err != nil {
			return err
		}
		by.add(k.LedgerPartition(), entry{key: n.Key(), value: value})
	}
	if len(notes) == 0 {
		return nil
	}
	return w.putAllGlobal(ctx, &by)
}
