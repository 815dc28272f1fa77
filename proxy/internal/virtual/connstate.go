package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// ConnState is the state that the request handlers keep for one client connection, such as its fetch sessions and read positions. The zero
// value is ready for use. Only the connection's event loop may access it.
type ConnState struct {
	retries  pendingRetries
	sessions map[int32]*fetchSession
	// forwardedVersion is the version of the set of mirror topics when the proxy last forwarded a Fetch that opened a session at the
	// broker. hasForwarded is set if there was such a Fetch. A broker's session may continue only while the set of mirror topics stays the
	// same (M3).
	forwardedVersion uint64
	hasForwarded     bool

	cursors    map[partkey.Key]*cursor
	waitBudget waitBudget
	checks     checkRate

	shares map[shareMember]*shareSession
}

// These constants bound the state of one connection.
const (
	maxSessionsPerConn   = 4
	maxCursorsPerConn    = 20_000
	maxPartitionsPerSess = 100_000
)

// cursor is one connection's read position in a mirror partition. It caches the broker's offset for the offset that the client will fetch
// next, so that the Fetch needs no search of the log. It also keeps the previous position, for a repeated Fetch.
type cursor struct {
	next, prev readPosition
	spans      spanVersion
	seen       int64 // the highest client-visible end offset returned on this connection, or -1
	// readUncommitted is set if the partition is read with read_uncommitted, because detectOpenTxn found an open transaction among the
	// mirrored records (H16).
	readUncommitted bool
	// nativeCheckedAt is when the broker last confirmed that it has lost no records from before the failover (native.go).
	nativeCheckedAt time.Time
	bump            int32 // what the proxy added to the partition's leader epochs when the cursor was last used
	// hiddenPE is the broker's newest leader epoch among the hidden batches that this connection has skipped, or -1. Only batches written
	// since the failover count.
	hiddenPE int32
	// resumeAt is the broker's offset at which a request reached its read limit among hidden batches. The next request may begin at this
	// offset, although an offset that skips hidden batches is normally valid for one request only.
	resumeAt int64
	// aboveEndAt is when the client was last made to wait above the log's end. It is zero while the client's offset is in range.
	aboveEndAt time.Time
	// retryStartAt is when a failed look-up of the log start may be repeated.
	retryStartAt time.Time

	// pastJump is set once the client has fetched an offset that a detach has made equal to the broker's (detach_same_offsets.go).
	pastJump bool

	referral followerReferral
}

// aboveEndRecheck is how often the proxy checks whether a client that waits above the log's end is out of range after all.
const aboveEndRecheck = time.Second

// readPosition maps an offset that a client fetches (v) to the broker's offset from which to read it (p).
//
// The field prevEnd is the client-visible offset at which the previous batch ends, and serves to detect a missing batch. After a look-up,
// prevEnd is -1, and the first batch only has to reach down to v.
type readPosition struct {
	v, p, prevEnd int64
}

// spanVersion is a comparable version of a partition's mapping between the offsets that clients see and the broker's offsets. A cached
// offset is valid only while the version stays the same.
//
// The version changes whenever a new range of the log (span) begins. The destination may then have lost the end of its log, so that an
// offset maps to a lower broker offset. The version also includes the id of the log's history (lineage), which distinguishes a recreated
// topic from the old one.
type spanVersion struct {
	lineage  string
	n        int
	vs, ps   int64
	gen      int16
	pe       int32
	hasSpans bool
}

func spanVersionOf(p *ledger.Partition) spanVersion {
	version := spanVersion{}
	if p.Record != nil {
		version.lineage = p.Record.Lineage
	}
	l := p.Log
	if len(l.Spans) == 0 {
		return version
	}
	s := l.Spans[len(l.Spans)-1]
	return spanVersion{lineage: version.lineage, n: len(l.Spans), vs: s.VStart, ps: s.PStart, gen: s.Gen, pe: s.PEpoch, hasSpans: true}
}

// cursor returns the connection's read position in a partition. It creates the cursor if there is none, and resets it if the log's offset
// mapping has changed.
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
		c.reset()
		s.cursors[k] = c
	}
	if version := spanVersionOf(p); c.spans != version {
		c.reset()
		c.spans = version
	}
	c.bump = p.Log.Bump
	return c
}

// find returns the cached position for client-visible offset v.
func (c *cursor) find(v int64) (m readPosition, ok bool) {
	for _, m := range [...]readPosition{c.next, c.prev} {
		if m.v == v {
			return m, true
		}
	}
	return readPosition{}, false
}

// advance remembers that a read of m.v continues at the broker's offset m.p. Either the client will fetch m.v next, or it has just fetched
// m.v and the batches before m.p were hidden.
func (c *cursor) advance(m readPosition) {
	if c.next.v != m.v {
		c.prev = c.next
	}
	c.next = m
}

// reset clears what the cursor has cached about the log. It keeps readUncommitted.
func (c *cursor) reset() {
	c.dropPositions()
	c.seen = -1
	c.hiddenPE = -1
	c.resumeAt = -1
	c.nativeCheckedAt = time.Time{}
	c.aboveEndAt = time.Time{}
}

// dropPositions clears both cached positions, so the next read needs a look-up.
func (c *cursor) dropPositions() {
	c.next = readPosition{-1, -1, -1}
	c.prev = readPosition{-1, -1, -1}
}
