package ledger

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Scope says what a general-purpose ledger entry ([Note]) belongs to, such as a topic, a mirror or an instance. The scope determines when
// the note is removed, and whether the note is copied when the ledger is moved or imported.
type Scope uint8

// These scopes say what a ledger note belongs to, and so when it is removed. The comment of each scope is printed in
// docs/internals/notes.md.
const (
	Undeclared   Scope = iota // Another release wrote the note, and this release doesn't know its subject.
	PerTopic                  // The note's id is a topic, alone or followed by a slash. The note is deleted with that topic.
	PerPartition              // The note's id is a partition's key. The note is deleted with the partition's topic.
	PerTopicID                // The note's id begins with the brokers' topic id and a slash. The note is deleted with that topic.
	PerOriginal               // Like `PerTopic`, but if only the destination's topic is lost, the note stays for the next copy.
	AfterTopic                // The note's id begins with a topic. The note outlives the topic, and its writer removes it.
	PerMirror                 // The note's id names a mirror. The note stays until its writer replaces or removes it.
	PerInstance               // The note belongs to an instance, and is removed when the instance has ended.
	PerTask                   // The note is for one failover, switch, drill, creation or deletion, and is removed long after.
	PerCluster                // The ledger has only one such note, which is never removed.
	PerLedger                 // The note describes the ledger topic itself, and is dropped or reset on an import or a renaming.
)

// Subject is a typed handle for one kind of general-purpose ledger entry ([Note]). It creates, looks up and decodes the notes of that kind,
// whose values are of type T. A Subject is immutable.
type Subject[T any] struct {
	name  string
	loose bool
}

// Declare declares a kind of general-purpose ledger entry ([Note]). A * in the name is a placeholder that [Subject.With] fills in. scope
// says what the notes belong to, and so when they are removed. since is the Git commit that first wrote such notes.
//
// Assign the result to a package-level variable whose comment begins "NAME holds". `make docs` finds these variables, and generates
// [Note.Scope] and the table in docs/internals/notes.md from them. Because Note.Scope is generated, it also works for notes that are
// declared in packages that a program doesn't import.
func Declare[T any](name string, scope Scope, since string) Subject[T] { //nolint:revive // the generator reads scope and since
	return Subject[T]{name: name}
}

// Loose returns a copy of s that ignores unknown JSON fields when it decodes a ledger entry, so that a later release can add fields.
// Without Loose, an entry with an unknown field is unreadable.
func (s Subject[T]) Loose() Subject[T] { return Subject[T]{s.name, true} }

// With returns a copy of s in which the given text replaces the placeholder * in the name. For example, "member.*" can become "member.a"
// for the instance a.
func (s Subject[T]) With(part string) Subject[T] {
	return Subject[T]{strings.Replace(s.name, "*", part, 1), s.loose}
}

// Name returns the subject's name, as it appears in a note's key.
func (s Subject[T]) Name() string { return s.name }

// matchWildcard returns the part of subject that matches the * in pattern. ok is false if subject doesn't match the pattern.
func matchWildcard(pattern, subject string) (part string, ok bool) {
	before, after, _ := strings.Cut(pattern, "*")
	part, ok = strings.CutPrefix(subject, before)
	if ok {
		part, ok = strings.CutSuffix(part, after)
	}
	return part, ok
}

// New returns a note to pass to [Writer.PutNotes]. If the value can't be encoded, PutNotes returns that error.
func (s Subject[T]) New(id string, value T) *Note {
	n := s.Tombstone(id)
	n.Value, n.err = json.Marshal(value)
	if n.err != nil {
		n.err = fmt.Errorf("ledger entry %q: %w", n.Key(), n.err)
	}
	return n
}

// Tombstone returns a note that, when written, deletes the ledger entry of this kind with the given id.
func (s Subject[T]) Tombstone(id string) *Note { return &Note{Subject: s.name, ID: id} }

// Notes is an interface for looking up a general-purpose ledger entry ([Note]) by its kind (the subject) and its id. [View], an instance's
// in-memory copy of the ledger, implements it.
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

// Any reports whether the ledger has at least one note of this subject.
func (s Subject[T]) Any(v *View) bool {
	_, ok := v.notesBySubject.Load(s.name)
	return ok
}

// All returns all ledger notes of this kind, sorted by id. If the kind's name ends with the wildcard .*, All returns the notes of every
// kind that matches the name.
func (s Subject[T]) All(v *View) (out []*Note) {
	if notes, ok := v.notesBySubject.Load(s.name); ok {
		for _, n := range notes.(*subjectNotes).Range {
			out = append(out, n.(*Note))
		}
	}
	slices.SortFunc(out, func(a, b *Note) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Read decodes a note into a new value that belongs to the caller. It returns nil and no error if n is nil. An unreadable note could
// contain anything, so a caller that ignores the error must say in a comment why that is safe.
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

// Get looks up a note and decodes it. It takes no lock.
func (s Subject[T]) Get(v Notes, id string) (*T, error) { return s.Read(s.Find(v, id)) }

// Value is like Get, but returns the zero value if there is no note.
func (s Subject[T]) Value(v Notes, id string) (value T, _ error) {
	found, err := s.Get(v, id)
	if found != nil {
		value = *found
	}
	return value, err
}

// Shared is like Get, but decodes each note only once. All callers share the value, and must not change it.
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

// Expired returns tombstones for the subject's notes for which isExpired returns true. It skips unreadable notes.
func (s Subject[T]) Expired(v *View, isExpired func(id string, value *T) bool) (out []*Note) {
	for _, n := range s.All(v) {
		if value, err := s.Read(n); err == nil && isExpired(n.ID, value) {
			out = append(out, n.Tombstone())
		}
	}
	return out
}
