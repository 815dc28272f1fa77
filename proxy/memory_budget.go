package proxy

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// budget bounds the memory that the proxy holds for clients (limits.proxy_memory). It has two halves.
//
// The first half is for streamed bytes. When more than a mark is buffered for a slow peer, the session stops reading
// the other side. The mark is a quarter of the free memory at most. So ten slow readers get 4 MiB each, a thousand get
// 260 KiB each, and some is always left. No connection waits for another here, because each may always buffer
// floorBytes.
//
// The second half is for whole frames: the requests and answers of exchanges, rewritten answers, and the parts of them
// that a slow peer has not taken yet. A large frame claims its room when its size is known, and its socket is not read
// until the claim is granted. Claims are granted in order. A session that already holds room skips the queue, because
// it can free nothing until it gets the rest. So does one that copies protected partitions. A session that holds room for
// long without an exchange, while others wait, is closed with ReasonMemory.
type budget struct {
	limit    func() int64
	passing  func() int64 // bytes held that are not in whole frames
	patience time.Duration

	granted atomic.Int64
	rest    atomic.Int64 // the part of granted that now waits in sockets' queues
	waiting atomic.Int32

	mu    sync.Mutex // guards queue and the granting of claims; no lock is taken under it
	queue []*claim
}

const (
	floorBytes     = 16 << 10 // may always be buffered for one peer
	freeFrameBytes = 64 << 10 // smaller frames need no claim
	memoryPatience = 10 * time.Second
)

// claim is a waiting request for n bytes. When it is granted, ready runs on any goroutine.
type claim struct {
	n     int64
	ready func()
}

func newBudget(e *engine, limit func() int64) *budget {
	return &budget{limit: limit, patience: memoryPatience, passing: e.passing}
}

// left returns the free bytes of the first half.
func (b *budget) left() int64 {
	limit := b.limit()
	granted := b.granted.Load()
	return min(limit/2, limit-granted) - max(0, b.passing()-b.rest.Load())
}

// mark returns how many bytes may be buffered for one slow peer, up to most.
func (b *budget) mark(most int) int {
	return max(min(most, int(b.left()/4)), min(most, floorBytes))
}

// readSize returns the most bytes that one read may take.
func (b *budget) readSize() int {
	if b.waiting.Load() > 0 || b.left() < b.limit()/8 {
		return floorBytes
	}
	return eventloop.ReadBufferBytes
}

// ration returns how many bytes to ask a broker for now, up to most.
func (b *budget) ration(most int32) int32 {
	free := (b.limit()/2 - b.granted.Load()) / 8
	return int32(min(int64(most), max(free, 4*freeFrameBytes)))
}

// take grants n bytes and returns nil, or queues a claim and returns it. A claim of any size fits while nothing else is
// granted.
func (b *budget) take(n int64, ready func()) *claim {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting.Add(1) // must precede the read of granted; giveBack uses the opposite order
	if len(b.queue) == 0 && b.fits(n) {
		b.granted.Add(n)
		b.waiting.Add(-1)
		return nil
	}
	c := &claim{n, ready}
	b.queue = append(b.queue, c)
	return c
}

func (b *budget) fits(n int64) bool {
	g := b.granted.Load()
	return g == 0 || g+n <= b.limit()/2
}

// force grants n bytes even if that exceeds the limit.
func (b *budget) force(n int64) { b.granted.Add(n) }

// giveBack frees n bytes and grants the waiting claims that now fit, in order.
func (b *budget) giveBack(n int64) {
	b.granted.Add(-n)
	if b.waiting.Load() == 0 {
		return
	}
	b.mu.Lock()
	var next []*claim
	for len(b.queue) > 0 && b.fits(b.queue[0].n) {
		c := b.queue[0]
		b.queue = b.queue[1:]
		b.waiting.Add(-1)
		b.granted.Add(c.n)
		next = append(next, c)
	}
	b.mu.Unlock()
	for _, c := range next {
		c.ready()
	}
}

// cancel removes a claim from the queue. It returns false if the claim was already granted; the caller must then give
// the room back.
func (b *budget) cancel(c *claim) bool {
	b.mu.Lock()
	i := slices.Index(b.queue, c)
	if i >= 0 {
		b.queue = slices.Delete(b.queue, i, i+1)
		b.waiting.Add(-1)
	}
	b.mu.Unlock()
	if i == 0 {
		b.giveBack(0) // the one behind it may fit
	}
	return i >= 0
}

// first returns the claim at the head of the queue, or nil.
func (b *budget) first() *claim {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.queue) == 0 {
		return nil
	}
	return b.queue[0]
}

// holding is the room that a session holds or has claimed for one direction.
type holding struct {
	room  int64
	rest  int64 // the part of room that waits in the sockets' queues
	since time.Time
	claim *claim // one frame at a time is claimed
	paid  int    // size of a frame that has its room and has not begun, or 0
}

// frameCost returns the memory that a frame can need. The frame exists twice while its buffer grows or while it is
// queued for a slow peer.
func frameCost(size int) int64 { return 2 * int64(size) }

// claimFrame reports whether a frame may be buffered now. If not, resume runs on the loop once the room is granted, and
// the next call returns true.
func (s *session) claimFrame(h *holding, size int, resume func()) bool {
	b := s.p.budget
	n := frameCost(size)
	switch {
	case size < freeFrameBytes:
		return true
	case h.claim != nil:
		return false
	case h.paid == size:
		h.paid = 0
		return true
	case s.asked.room+s.answers.room > 0, s.first():
		b.force(n)
		s.gotRoom(h, n)
		return true
	}
	var c *claim
	c = b.take(n, func() {
		granted := s.l.Post(func() {
			if s.closed || h.claim != c {
				return // given back by release
			}
			s.enter()
			defer s.leave()
			h.claim = nil
			h.paid = size
			s.gotRoom(h, n)
			resume()
		})
		_ = granted // a loop that has ended closes all its sessions anyway
	})
	if c == nil {
		s.gotRoom(h, n)
		return true
	}
	h.claim = c
	s.l.AfterFunc(b.patience, func() { s.starving(h, c) })
	return false
}

func (s *session) gotRoom(h *holding, n int64) {
	h.room += n
	h.since = time.Now()
}

// starving runs repeatedly while c waits. If c heads the queue, it makes every loop close the sessions that have held
// room for too long.
func (s *session) starving(h *holding, c *claim) {
	if s.closed || h.claim != c {
		return
	}
	b := s.p.budget
	if b.first() == c {
		for _, l := range s.p.engine.loops {
			l.Post(func() { s.p.relieve(l, c.n) })
		}
	}
	s.l.AfterFunc(b.patience/8, func() { s.starving(h, c) })
}

// relieve closes a loop's connections that have held room, which is memory granted for whole frames, for too long. Otherwise a few
// stalled clients could starve all others. It closes the oldest first, until need bytes are free.
func (p *Proxy) relieve(l *loop, need int64) {
	var old []*session
	for s := range l.sessions {
		// s.asked has the room for the session's requests, and s.answers that for its responses.
		holdsRoom := s.asked.room+s.answers.room > 0
		// While the proxy itself handles a request or is about to (an exchange), the client is not to blame for the delay.
		inExchange := s.x != nil || s.waiting != nil
		if holdsRoom && !inExchange && time.Since(s.heldSince()) >= p.budget.patience {
			old = append(old, s)
		}
	}
	slices.SortFunc(old, func(a, b *session) int { return a.heldSince().Compare(b.heldSince()) })
	for _, s := range old {
		if need <= 0 || p.budget.waiting.Load() == 0 {
			return
		}
		need -= s.asked.room + s.answers.room
		s.close(ReasonMemory, errMemory)
	}
}

func (s *session) heldSince() time.Time {
	if s.asked.since.After(s.answers.since) {
		return s.asked.since
	}
	return s.answers.since
}

// trim gives back the room of bytes that have been sent. It runs after every event and before each exchange, because a
// client that is never idle would otherwise keep all the room it ever had. An exchange keeps its room until it ends.
func (s *session) trim() {
	room := s.asked.room + s.answers.room
	if room == 0 || s.x != nil || s.waiting != nil {
		return
	}
	need := roomOf(s.req.size) + roomOf(s.resp.size) + roomOf(s.asked.paid) + roomOf(s.answers.paid)
	rest := int64(s.client.Buffered() + s.held.bytes)
	if s.upstream != nil {
		rest += int64(s.upstream.Buffered())
	}
	if rest < freeFrameBytes {
		rest = 0
	}
	need = min(need, room)
	rest = min(rest, room-need)
	s.p.budget.rest.Add(rest - s.answers.rest)
	s.asked.room = 0
	s.answers.room = need + rest
	s.answers.rest = rest
	if left := room - need - rest; left > 0 {
		s.p.budget.giveBack(left)
	}
}

// roomOf returns the room that a frame of size bytes claims.
func roomOf(size int) int64 {
	if size < freeFrameBytes {
		return 0
	}
	return frameCost(size)
}

// dropRoom gives n bytes back before the exchange that holds them ends.
func (s *session) dropRoom(n int64) {
	n = min(n, s.answers.room-s.answers.rest)
	s.answers.room -= n
	s.p.budget.giveBack(n)
}

// endClaims cancels the claims of a session that ends. Its room is freed when the client's socket closes, because bytes
// may still be queued there.
func (s *session) endClaims() {
	room := s.asked.room + s.answers.room
	rest := s.answers.rest
	for _, h := range []*holding{&s.asked, &s.answers} {
		if h.claim != nil && !s.p.budget.cancel(h.claim) {
			room += h.claim.n
		}
		*h = holding{}
	}
	if room > 0 {
		s.client.AtEnd(func() {
			s.p.budget.rest.Add(-rest)
			s.p.budget.giveBack(room)
		})
	}
}
