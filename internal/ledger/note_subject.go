package ledger

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Scope says what a note is about, and so when it ends and whether it goes along into another ledger.
type Scope uint8

// These are the scopes. The design shows the comment of each.
const (
	Undeclared   Scope = iota // Another release has written it.
	PerTopic                  // Its id is a topic, or begins with one and a slash. It ends with that topic.
	PerPartition              // Its id is a partition's record key. It ends with that topic.
	PerTopicID                // Its id begins with the brokers' id of a topic and a slash. It ends with that topic.
	PerOriginal               // Like `PerTopic`, but it stays if the copy is lost, because the records come back.
	AfterTopic                // Its id begins with a topic, which it outlives. Its writer removes it.
	PerMirror                 // Its id names a mirror. It stays until its writer replaces or removes it.
	PerInstance               // It belongs to an instance, and is removed when that has ended.
	PerTask                   // It belongs to a stop, a switch, a drill, a creation or a deletion, and is removed when that is long over.
	PerCluster                // There is only one, and it stays.
	PerLedger                 // It describes the ledger's own topic, so no import or move takes it along as it is.
)

// Subject reads and makes the notes of one subject, whose values are of type T. It never changes.
type Subject[T any] struct {
	name  string
	loose bool
}

// Declare declares a subject. A * in its name stands for a part that [Subject.With] fills in. since is the commit that
// first wrote such notes.
//
// Assign the result to a package's variable, whose comment begins "NAME holds". `make docs` finds it there, and writes
// [Note.Scope] and the design's table. So every program knows each scope, whichever packages it links.
func Declare[T any](name string, scope Scope, since string) Subject[T] { //nolint:revive // the generator reads scope and since
	return Subject[T]{name: name}
}

// Loose lets values have unknown fields, so that a later release can add some. Otherwise such a note is unreadable.
func (s Subject[T]) Loose() Subject[T] { return Subject[T]{s.name, true} }

// With fills in the * of the subject's name.
func (s Subject[T]) With(part string) Subject[T] {
	return Subject[T]{strings.Replace(s.name, "*", part, 1), s.loose}
}

// Name returns the subject as it stands in a note's key.
func (s Subject[T]) Name() string { return s.name }

// partOf returns what subject has in place of the * in pattern.
func partOf(pattern, subject string) (part string, ok bool) {
	before, after, _ := strings.Cut(pattern, "*")
	part, ok = strings.CutPrefix(subject, before)
	if ok {
		part, ok = strings.CutSuffix(part, after)
	}
	return part, ok
}

// New makes a note for [Writer.PutNotes], which reports it if the value can't be encoded.
func (s Subject[T]) New(id string, value T) *Note {
	n := s.Tombstone(id)
	n.Value, n.err = json.Marshal(value)
	if n.err != nil {
		n.err = fmt.Errorf("ledger entry %q: %w", n.Key(), n.err)
	}
	return n
}

// Tombstone makes the note that deletes the one with an id.
func (s Subject[T]) Tombstone(id string) *Note { return &Note{Subject: s.name, ID: id} }

// Notes looks up notes, as a [View] does.
type Notes interface {
	Note(subject, id string) *Note
}

// Find returns a note without decoding it, or nil if there is none. v may be nil.
func (s Subject[T]) Find(v Notes, id string) *Note {
	if v == nil {
		return nil
	}
	return v.Note(s.name, id)
}

// Any reports whether [Subject.All] would return a note.
func (s Subject[T]) Any(v *View) bool {
	_, ok := v.about.Load(s.name)
	return ok
}

// All returns the subject's notes, sorted by id. If its name ends with .*, those are the notes of every part.
func (s Subject[T]) All(v *View) (out []*Note) {
	if notes, ok := v.about.Load(s.name); ok {
		for _, n := range notes.(*subjectNotes).Range {
			out = append(out, n.(*Note))
		}
	}
	slices.SortFunc(out, func(a, b *Note) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Read decodes a note into a value that belongs to the caller. It returns neither a value nor an error if n is nil.
// A note that can't be read may say anything, so whoever drops the error must say why that is safe.
func (s Subject[T]) Read(n *Note) (*T, error) {
	if n == nil {
		return nil, nil
	}
	if n.err != nil {
		return nil, n.err
	}
	value := new(T)
	d := json.NewDecoder(bytes.NewReader(n.Value))
	if !s.loose {
		d.DisallowUnknownFields()
	}
	if err := d.Decode(value); err != nil {
		return nil, fmt.Errorf("ledger entry %q: %w", n.Key(), err)
	}
	return value, nil
}

// Get finds a note and reads it. It takes no lock.
func (s Subject[T]) Get(v Notes, id string) (*T, error) { return s.Read(s.Find(v, id)) }

// Value is like Get, but returns the zero value if there is no note.
func (s Subject[T]) Value(v Notes, id string) (value T, _ error) {
	found, err := s.Get(v, id)
	if found != nil {
		value = *found
	}
	return value, err
}

// Shared is like Get, but decodes each note only once. Nobody may change the value.
func (s Subject[T]) Shared(v Notes, id string) (*T, error) {
	n := s.Find(v, id)
	if n == nil {
		return nil, nil
	}
	value, ok := n.shared.Load().(*T)
	if !ok {
		var err error
		value, err = s.Read(n)
		if err != nil {
			return nil, err
		}
		n.shared.Store(value)
	}
	return value, nil
}

// Expired returns tombstones for the notes that over selects. Those that can't be read stay.
func (s Subject[T]) Expired(v *View, over func(id string, value *T) bool) (out []*Note) {
	for _, n := range s.All(v) {
		if value, err := s.Read(n); err == nil && over(n.ID, value) {
			out = append(out, n.Tombstone())
		}
	}
	return out
}
