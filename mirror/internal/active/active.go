// Package active tracks which entries of a large set have work to do. A loop over the active and recently changed entries then costs time
// only for these entries, however many idle entries the set has.
package active

import (
	"container/list"
	"sync"
)

// Reason is a bit flag that says why an entry of a [Set] is active, which means that the entry has work to do. The code that uses the set
// defines the meaning of each bit.
type Reason uint8

// Set is a collection that keeps its active entries apart from its idle entries, so that a loop can skip the idle ones. An entry is active
// while it has at least one [Reason]. The zero value is an empty set. Any goroutine may call the methods, and may hold any lock.
type Set[T any] struct {
	mu sync.Mutex
	// order lists the idle entries in the order in which they last changed, then border, and then the active entries.
	order             list.List
	border            *list.Element
	clock             uint64 // incremented whenever order changes
	membershipChanged uint64 // the clock when an entry was last added or removed
	lastRemoval       uint64 // the clock when an entry was last removed
}

// Entry is the handle of one value in a [Set], which keeps the values that have work to do apart from the idle ones. The handle is used to
// make the value active or idle, and to remove the value.
type Entry[T any] struct {
	set     *Set[T]
	value   T
	at      *list.Element // nil while the entry is not in the set
	reasons Reason
	changed uint64 // the set's clock when the entry last moved in Set.order
}

// Add adds value to the set, and returns its entry. The entry starts without work to do. Each caller of [Set.Since] still gets the value
// once, as a recent change.
func (s *Set[T]) Add(value T) *Entry[T] {
	m := s.NewEntry(value)
	m.Insert()
	return m
}

// NewEntry returns an entry that is not part of the set until [Entry.Insert] is called. Use it for a value that is not fully initialised
// yet.
func (s *Set[T]) NewEntry(value T) *Entry[T] { return &Entry[T]{set: s, value: value} }

// Insert makes an entry from [Set.NewEntry] part of its set. The entry starts without work to do. Each caller of [Set.Since] still gets its
// value once, as a recent change.
func (m *Entry[T]) Insert() {
	s := m.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.border == nil {
		s.border = s.order.PushBack(nil)
	}
	s.clock++
	m.at = s.order.InsertBefore(m, s.border)
	m.reasons = 0
	m.changed = s.clock
	s.membershipChanged = s.clock
}

// Remove removes the entry from its set. Later calls of the entry's methods do nothing.
func (m *Entry[T]) Remove() {
	s := m.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.at != nil {
		s.order.Remove(m.at)
		s.clock++
		m.at = nil
		s.membershipChanged = s.clock
		s.lastRemoval = s.clock
	}
}

// SetReason sets or clears r, one of the reasons for which the entry has work to do. Either way the entry counts as changed, so each caller
// of [Set.Since] gets the entry's value at its next call.
func (m *Entry[T]) SetReason(r Reason, has bool) {
	s := m.set
	s.mu.Lock()
	defer s.mu.Unlock()
	was := m.reasons
	m.reasons &^= r
	if has {
		m.reasons |= r
	}
	switch {
	case m.at == nil, was != 0 && m.reasons != 0:
		return
	case m.reasons == 0:
		s.order.MoveBefore(m.at, s.border)
	default:
		s.order.MoveToBack(m.at)
	}
	s.clock++
	m.changed = s.clock
}

// Touch marks the entry as changed, without giving it work to do. A loop that polls the set for changes with [Set.Since] then visits the
// entry once more.
func (m *Entry[T]) Touch() { m.SetReason(0, false) }

// Idle reports whether the entry has no work to do. It returns false for an entry that is not part of its [Set]. The result since is the
// set's logical time at the entry's last change.
func (m *Entry[T]) Idle() (since Cursor, idle bool) {
	m.set.mu.Lock()
	defer m.set.mu.Unlock()
	return Cursor(m.changed), m.at != nil && m.reasons == 0
}

// Cursor is a logical time in the history of a [Set] of active and idle entries. A caller keeps a Cursor to find out later which entries
// have changed since that time. The zero value is earlier than all other values.
type Cursor uint64

// Since returns the values of the active entries, and of the entries that have changed after *c. It then advances *c to the present. So a
// caller that keeps its cursor gets each entry at least once after the entry's last change. removed reports whether any entry was removed
// after *c.
func (s *Set[T]) Since(c *Cursor) (values []T, removed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.order.Back(); e != nil; e = e.Prev() {
		if m, ok := e.Value.(*Entry[T]); ok {
			if m.reasons == 0 && m.changed <= uint64(*c) {
				break
			}
			values = append(values, m.value)
		}
	}
	removed = s.lastRemoval > uint64(*c)
	*c = Cursor(s.clock)
	return values, removed
}

// Active appends to list the values of all entries that have work to do.
func (s *Set[T]) Active(list []T) []T {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.order.Back(); e != s.border; e = e.Prev() {
		list = append(list, e.Value.(*Entry[T]).value)
	}
	return list
}

// Now returns the set's current logical time. As long as that time is unchanged, the result of [Set.Active] is unchanged too.
func (s *Set[T]) Now() Cursor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Cursor(s.clock)
}

// LastAddOrRemove returns the logical time at which an entry was last added or removed.
func (s *Set[T]) LastAddOrRemove() Cursor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Cursor(s.membershipChanged)
}
