package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Change tells a [Publisher] whether the content of an instance's note has changed since the previous call.
type Change uint8

// The more urgent a change is, the sooner a [Publisher] rewrites the note.
const (
	Unchanged    Change = iota // The note is rewritten after [Pace.Unchanged].
	Changed                    // The note is rewritten after [Pace.Changed].
	UrgentChange               // The note is rewritten at once.
)

// Pace says how long a [Publisher] waits between two writes of an instance's note.
type Pace struct {
	Changed   time.Duration // if the content has changed
	Unchanged time.Duration // if it has not
	// BytesPerSecond makes a large note wait longer, even after an urgent change. Zero sets no limit.
	BytesPerSecond int
}

// ErrNoteDoesNotFit says that a [Publisher] has deleted an instance's note, because the new content can't be stored.
var ErrNoteDoesNotFit = errors.New("the note does not fit into the ledger")

// PublisherOptions configures a [Publisher]. Keep and Inherit may be nil.
type PublisherOptions[T any] struct {
	ID     string // the id of this instance, and of its note
	View   *View
	Writer *Writer
	Pace   Pace
	// Lifetime is how long a note stays in the ledger if nobody rewrites it. It must be more than twice Pace.Unchanged, or the notes of
	// running instances could expire (see [Publisher.expired]).
	Lifetime time.Duration
	// Keep reports whether an instance's note is still needed although its lifetime is over.
	Keep func(instance string) bool
	// Inherit merges another process's note into what this instance will write next. It gets each expired note before that is deleted, and
	// the note of this instance's previous process before that is overwritten. value is nil if the note is unreadable. Inherit may get the
	// same note again, and several instances may inherit the same note.
	Inherit func(instance string, value *T)
}

// Publisher keeps this instance's note of one subject up to date, and deletes the notes that instances have left behind. An instance may
// get a new id at every start, so such notes would otherwise pile up. Only one goroutine may use a Publisher.
type Publisher[T any] struct {
	subject Subject[T]
	o       PublisherOptions[T]

	pending   Change    // the most urgent change that is not written yet
	writtenAt time.Time // when the last successful write began; zero before the first
	written   *Note     // the View's note after that write
	notBefore time.Time // enforces Pace.BytesPerSecond

	readAt   map[*Note]time.Time // when each note of the subject was first read; a rewritten note is a new key
	listedAt time.Time           // when readAt was last updated
}

// NewPublisher returns a Publisher for a subject whose notes have instances' ids as their ids. It starts no goroutine.
func NewPublisher[T any](s Subject[T], o PublisherOptions[T]) *Publisher[T] {
	return &Publisher[T]{subject: s, o: o}
}

// Publish writes this instance's note if a write is due, and deletes the expired notes. Call it every few seconds. It calls build only if
// a write is due or a note has expired, and after Inherit. build returns nil if there is nothing to write.
//
// written reports whether the note was stored. After an error, a later call tries again.
func (p *Publisher[T]) Publish(ctx context.Context, change Change, build func(now time.Time) *Note) (written bool, _ error) {
	p.pending = max(p.pending, change)
	if !p.o.View.Fresh() {
		// The View may lack the notes that this instance has to inherit, and the newest writes of the other instances.
		return false, nil
	}
	now := time.Now()
	expired := p.expired(now)
	if len(expired) == 0 && !p.Due(now) {
		return false, nil
	}
	p.inherit(expired)

	var writeErr error
	if own := build(now); own != nil {
		writeErr = p.write(ctx, own, now)
		written = writeErr == nil
		expired = slices.DeleteFunc(expired, func(n *Note) bool { return n.ID == p.o.ID })
	}
	if writeErr != nil && p.o.Inherit != nil {
		// The inherited content is only in memory so far, so the expired notes must stay.
		return false, writeErr
	}
	// An instance that was cut off may rewrite its note just before the tombstone arrives. It then finds its note gone, and writes it
	// again (see Due).
	var tombstones []*Note
	for _, n := range expired {
		tombstones = append(tombstones, n.Tombstone())
	}
	return written, errors.Join(writeErr, p.o.Writer.PutNotes(ctx, tombstones...))
}

// Due reports whether it is time to write this instance's note.
func (p *Publisher[T]) Due(now time.Time) bool {
	switch {
	case now.Before(p.notBefore):
		return false
	case p.writtenAt.IsZero(), p.pending == UrgentChange:
		return true
	case p.subject.Find(p.o.View, p.o.ID) != p.written:
		// The note was deleted or replaced, for example by an instance that took this one for ended.
		return true
	case p.pending == Changed:
		return now.Sub(p.writtenAt) >= p.o.Pace.Changed
	}
	return now.Sub(p.writtenAt) >= p.o.Pace.Unchanged
}

// expired returns the notes that nobody has rewritten for their lifetime. A note's age counts from when this instance first read it, so
// the instances' clocks need not agree, and an unreadable note expires like any other.
func (p *Publisher[T]) expired(now time.Time) (expired []*Note) {
	if now.Sub(p.listedAt) > p.o.Lifetime/2 {
		// This instance has not followed the ledger for a long time. If the ledger's cluster was down, no instance could rewrite its note
		// meanwhile. So the lifetimes begin again.
		p.readAt = nil
	}
	readAt := map[*Note]time.Time{}
	for _, n := range p.subject.All(p.o.View) {
		at, known := p.readAt[n]
		if !known {
			at = now
		}
		readAt[n] = at
		if now.Sub(at) <= p.o.Lifetime {
			continue
		}
		if p.o.Keep == nil || !p.o.Keep(n.ID) {
			expired = append(expired, n)
		}
	}
	p.readAt = readAt
	p.listedAt = now
	return expired
}

// inherit passes the expired notes to Inherit. Until this process has written its note, it also passes the note of the previous process.
func (p *Publisher[T]) inherit(expired []*Note) {
	if p.o.Inherit == nil {
		return
	}
	notes := slices.Clone(expired)
	previous := p.subject.Find(p.o.View, p.o.ID)
	if previous != nil && p.writtenAt.IsZero() {
		notes = append(notes, previous)
	}
	for _, n := range notes {
		value, _ := p.subject.Read(n) // Inherit gets nil for an unreadable note, and decides what that means.
		p.o.Inherit(n.ID, value)
	}
}

// write stores this instance's note. If the note doesn't fit, write deletes the stored note, whose content is outdated.
func (p *Publisher[T]) write(ctx context.Context, own *Note, now time.Time) error {
	if rate := p.o.Pace.BytesPerSecond; rate > 0 {
		size := min(len(own.Value), MaxNoteBytes)
		p.notBefore = now.Add(time.Duration(size/rate) * time.Second)
	}
	unfit := own.err
	if len(own.Value) > MaxNoteBytes {
		unfit = fmt.Errorf("ledger entry %q has %d bytes, and at most %d fit", own.Key(), len(own.Value), MaxNoteBytes)
	}
	if unfit != nil {
		own = own.Tombstone()
	}
	if err := p.o.Writer.PutNotes(ctx, own); err != nil {
		return err
	}
	p.pending = Unchanged
	p.writtenAt = now
	p.written = p.subject.Find(p.o.View, p.o.ID)
	if unfit != nil {
		return fmt.Errorf("%w: %w", ErrNoteDoesNotFit, unfit)
	}
	return nil
}
