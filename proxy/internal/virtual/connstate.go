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
	// forwardedVersion is the version of the set of mirrored topics. It is stored whenever this connection opens a fetch session at the
	// broker, which also sets hasForwarded. That session may continue only while the version stays the same (M3).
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
	// readUncommitted is set if a producer that bypasses the proxy has left a transaction open among the mirrored records. That would block
	// a read_committed consumer, so the proxy fetches the mirrored records with read_uncommitted (H16).
	readUncommitted bool
	// nativeCheckedAt is when the broker last confirmed that it has lost no records from before the failover (native.go).
	nativeCheckedAt time.Time
	bump            int32 // what the proxy added to the partition's leader epochs when the cursor was last used
	// hiddenPE is the broker's leader epoch of the newest hidden batch that this connection has skipped, or -1. Only batches written since
	// the failover count. The proxy needs the epoch for the transaction marker that moves the consumer past those batches.
	hiddenPE int32
	// resumeAt is the broker's offset at which a Fetch reached its read limit while it was skipping hidden batches. The next Fetch may
	// continue there, instead of reading the same batches again (see mayResumeAt).
	resumeAt int64
	// aboveEndAt is when the proxy last found the client's offset above the log's end, and let the client wait for records that will be
	// mirrored again. It is zero while the client's offset is in range.
	aboveEndAt time.Time
	// retryStartAt is when a failed look-up of the log start may be repeated.
	retryStartAt time.Time

	// pastJump is set once the client fetches records from after a detach. The detach has made the offsets that clients see jump forward to
	// equal the broker's (detach_same_offsets.go).
	pastJump bool

	referral followerReferral
}

// aboveEndRecheck is how often the proxy checks an offset above the log's end again. A client with such an offset waits if lost records may
// be mirrored again, but its offset may turn out to be out of range.
const aboveEndRecheck = time.Second

// readPosition maps an offset that a client fetches (v) to the broker's offset from which to read it (p).
//
// The field prevEnd is the client-visible offset at which the previous batch ends, and serves to detect a missing batch. It is -1 if p
// comes from a search of the log. The proxy then only checks that nothing is missing between v and the first batch.
type readPosition struct {
	v, p, prevEnd int64
}

// spanVersion is a comparable version of a partition's mapping between the offsets that clients see and the broker's offsets. A cached
// offset is valid only while the version stays the same.
//
// The version changes whenever a new range of the log (span) begins. One cause of a new span is that the destination has lost records,
// which then get other broker offsets when they are copied again. The version also includes an id of the log's history (lineage), which
// distinguishes a recreated topic from the old one.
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

// advance caches a read position, which maps a client's offset to the broker's offset to read from. It is called for the offset that the
// client will fetch next. It is also called for the client's present offset, after a read has skipped hidden batches.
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
