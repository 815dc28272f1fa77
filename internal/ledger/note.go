package ledger

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
)

// Note is an entry whose value belongs to another package, which declares its [Subject]. Any instance may write one, and
// the last write wins. A value that changes its meaning needs a new subject.
//
// A view hands out the same *Note until the entry is written again.
type Note struct {
	Subject string // what the note is about; it contains no slash
	ID      string
	Value   json.RawMessage // nil deletes the note

	err    error        // why the entry can't be read or written
	shared atomic.Value // see [Subject.Shared]
}

// MaxNoteBytes bounds a note's value, below the 1 MiB that brokers accept by default.
const MaxNoteBytes = 900 << 10

type noteJSON struct {
	V     int             `json:"v"`
	Value json.RawMessage `json:"value"`
}

type noteKey struct{ subject, id string }

func noteKeyOf(k Key) noteKey {
	subject, id, _ := strings.Cut(k.ID, "/")
	return noteKey{subject, id}
}

// Key is the note's key in the ledger topic.
func (n *Note) Key() string { return notePrefix + n.Subject + "/" + n.ID }

// matches reports whether the note's subject fits a pattern with a *.
func (n *Note) matches(pattern string) bool {
	_, ok := partOf(pattern, n.Subject)
	return ok
}

// Tombstone returns the note that deletes n.
func (n *Note) Tombstone() *Note { return &Note{Subject: n.Subject, ID: n.ID} }

// Topic returns the name of the topic that the note is about, or "". For an undeclared subject it goes by the id alone.
func (n *Note) Topic() (topic string) {
	switch n.Scope() {
	case PerTopic, PerPartition, PerOriginal, AfterTopic, Undeclared:
		topic, _, _ = strings.Cut(n.ID, "/")
	}
	return topic
}

// Encode writes the entry's value, which is nil for a note that is deleted.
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

// Note returns a note, or nil if there is none. It takes no lock.
func (v *View) Note(subject, id string) *Note {
	found, _ := v.notes.Load(noteKey{subject, id})
	n, _ := found.(*Note)
	return n
}

// PutNotes writes notes and returns when the view shows them. After an error
// some of them may be stored.
func (w *Writer) PutNotes(ctx context.Context, notes ...*Note) error {
	var by byPartition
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
	return w.putAllNamed(ctx, &by)
}
