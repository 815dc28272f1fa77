package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// ConnState is what the handlers keep for one client connection. Its zero
// value is ready to use; it is touched on the connection's event loop only.
type ConnState struct {
	retries  retries
	sessions map[int32]*fetchSession
	// passedVersion is the view's TopicsVersion at the last forwarded Fetch that opened a session; hasPassed is set if
	// there was one. A broker's session may continue only while the set of mirror topics stays the same (M3).
	passedVersion uint64
	hasPassed     bool

	cursors  map[partkey.Key]*cursor
	patience patience
	checks   checkRate

	shares map[shareMember]*shareSession
}

// These constants bound the state of one connection.
const (
	maxSessionsPerConn   = 4
	maxCursorsPerConn    = 20_000
	maxPartitionsPerSess = 100_000
)

// cursor remembers where a connection continues to read a mirror partition. It keeps the previous mark too, so that a
// repeated Fetch needs no look-up.
type cursor struct {
	next, prev mark
	spans      spanSet
	seen       int64 // highest virtual end this connection was shown, -1: none
	// ru is set if the partition is read uncommitted, because alarm found an open transaction in a mirrored span (H16).
	ru bool
	// sound is when the broker last confirmed that it has everything below the open native span (native.go).
	sound  time.Time
	bump   int32 // the log's bump at the last use
	deadPE int32 // newest physical epoch of the dead batches skipped in the open native span, or -1
	// far is a physical offset that the next request may use although it is astray, because one request could not read
	// past all the dead batches.
	far int64
	// early is when the client was last made to wait above the log's end. It is zero while the client is in range.
	early time.Time
	// startAgain is when a failed look-up of the log start may be repeated.
	startAgain time.Time

	// level is set once the client has asked for an offset that is the same at the brokers (detach_same_offsets.go).
	level bool

	referral referral
}

// earlyAgain is how often the proxy checks whether a client that waits above the log's end is out of range after all.
const earlyAgain = time.Second

// mark says that a read of virtual offset v continues at physical offset p, where the previous batch's chain end is
// chain. After a look-up chain is -1, and the first batch only has to reach down to v.
type mark struct {
	v, p, chain int64
}

// spanSet identifies the lineage and the spans under which a physical offset was found. A new span invalidates cursors,
// because the destination may have lost its tail and the same virtual offset may now lie lower. The lineage tells a
// recreated topic from the old one, which had the same numbers.
type spanSet struct {
	lineage  string
	n        int
	vs, ps   int64
	gen      int16
	pe       int32
	occupied bool
}

func spansOf(p *ledger.Partition) spanSet {
	set := spanSet{}
	if p.Record != nil {
		set.lineage = p.Record.Lineage
	}
	l := p.Log
	if len(l.Spans) == 0 {
		return set
	}
	s := l.Spans[len(l.Spans)-1]
	return spanSet{lineage: set.lineage, n: len(l.Spans), vs: s.VStart, ps: s.PStart, gen: s.Gen, pe: s.PEpoch, occupied: true}
}

// cursor returns the partition's cursor. It creates a missing one, and resets one whose spans have changed.
func (s *ConnState) cursor(k partkey.Key, p *ledger.Partition) *cursor {
	c := s.cursors[k]
	if c == nil {
		if len(s.cursors) >= maxCursorsPerConn {
			clear(s.cursors)
		}
		if s.cursors == nil {
			s.cursors = map[partkey.Key]*cursor{}
		}
		c = &cursor{}
		c.forget()
		s.cursors[k] = c
	}
	if set := spansOf(p); c.spans != set {
		c.forget()
		c.spans = set
	}
	c.bump = p.Log.Bump
	return c
}

// find returns where to read on for virtual offset v.
func (c *cursor) find(v int64) (m mark, ok bool) {
	for _, m := range [...]mark{c.next, c.prev} {
		if m.v == v {
			return m, true
		}
	}
	return mark{}, false
}

// advance records that a read of m.v continues at m.p. Either the client will ask for m.v next, or it has asked and the
// batches before m.p were hidden.
func (c *cursor) advance(m mark) {
	if c.next.v != m.v {
		c.prev = c.next
	}
	c.next = m
}

// forget resets what the cursor knows of the log. It keeps ru.
func (c *cursor) forget() {
	c.lose()
	c.seen = -1
	c.deadPE = -1
	c.far = -1
	c.sound = time.Time{}
	c.early = time.Time{}
}

// lose drops both marks, so the next read needs a look-up.
func (c *cursor) lose() {
	c.next = mark{-1, -1, -1}
	c.prev = mark{-1, -1, -1}
}
