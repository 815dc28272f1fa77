// Package active keeps apart the members of a large set that have something to do. A loop that follows them costs as
// much as they change, however many others there are.
package active

import (
	"container/list"
	"sync"
)

// Reason is a bit that says why a member is active. Whoever uses a set gives the bits their meaning.
type Reason uint8

// Set holds members, each of which is active while it has a reason, and quiet otherwise. The zero value is empty. Any
// goroutine may call its methods, with any lock held.
type Set[T any] struct {
	mu sync.Mutex
	// order has the quiet members as they fell quiet, then border, and then the active ones.
	order  list.List
	border *list.Element
	clock  uint64 // counts the changes of order
	roster uint64 // clock when a member last came or went
	left   uint64 // clock when one last went
}

// Member is one value's place in a set.
type Member[T any] struct {
	set     *Set[T]
	value   T
	at      *list.Element // nil while it is outside
	reasons Reason
	changed uint64 // the set's clock when it last moved
}

// Add returns a new member, which is quiet and counts as changed.
func (s *Set[T]) Add(value T) *Member[T] {
	m := s.Outsider(value)
	m.Join()
	return m
}

// Outsider returns a member that nobody sees before it has joined, for a value that is not complete yet.
func (s *Set[T]) Outsider(value T) *Member[T] { return &Member[T]{set: s, value: value} }

// Join is the second half of [Set.Add].
func (m *Member[T]) Join() {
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
	s.roster = s.clock
}

// Remove takes the member out of its set. Later calls of its methods do nothing.
func (m *Member[T]) Remove() {
	s := m.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.at != nil {
		s.order.Remove(m.at)
		s.clock++
		m.at = nil
		s.roster = s.clock
		s.left = s.clock
	}
}

// Mark gives the member a reason or takes it away. Either way the member counts as changed.
func (m *Member[T]) Mark(r Reason, has bool) {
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

// Touch has every reader of [Set.Since] look at the member once more.
func (m *Member[T]) Touch() { m.Mark(0, false) }

// Quiet reports whether the member is quiet. since stays the same for as long as nothing changes it.
func (m *Member[T]) Quiet() (since Cursor, quiet bool) {
	m.set.mu.Lock()
	defer m.set.mu.Unlock()
	return Cursor(m.changed), m.at != nil && m.reasons == 0
}

// Cursor is a moment in the life of a set. The zero value lies before all others.
type Cursor uint64

// Since returns the members that are active, and those that have changed after a moment, which it moves to now. So a
// reader that keeps its cursor sees each member at least once after its last change. lost reports that a member has left.
func (s *Set[T]) Since(c *Cursor) (values []T, lost bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.order.Back(); e != nil; e = e.Prev() {
		if m, ok := e.Value.(*Member[T]); ok {
			if m.reasons == 0 && m.changed <= uint64(*c) {
				break
			}
			values = append(values, m.value)
		}
	}
	lost = s.left > uint64(*c)
	*c = Cursor(s.clock)
	return values, lost
}

// Active appends the active members to list.
func (s *Set[T]) Active(list []T) []T {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.order.Back(); e != s.border; e = e.Prev() {
		list = append(list, e.Value.(*Member[T]).value)
	}
	return list
}

// Now returns the present moment. While that stays the same, so does the result of [Set.Active].
func (s *Set[T]) Now() Cursor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Cursor(s.clock)
}

// Roster returns when a member last came or went.
func (s *Set[T]) Roster() Cursor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Cursor(s.roster)
}
