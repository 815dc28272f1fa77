package proxy

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// memoryBudget limits the memory that the proxy uses to buffer requests and responses (limits.proxy_memory). The limit is divided into two
// halves.
//
// The first half is for bytes that are relayed as they arrive, and pile up for a slow client or broker. When one receiver's bytes exceed a
// threshold, the proxy stops reading from the sender. The threshold is at most a quarter of the free memory. So ten slow readers get 4 MiB
// each, a thousand get 260 KiB each, and some memory is always left. No connection waits for this half, because each may always buffer
// floorBytes.
//
// The second half is for requests and responses that are buffered whole, because the proxy handles or rewrites them. They count until a
// slow reader has read them. A connection reserves memory for a large frame when the frame's size is known, and isn't read until the memory
// is granted. Connections get memory in turn, but two kinds skip the queue. One is a connection that already has memory, because it can
// free nothing until it gets the rest. The other is the mirror's own connection for partitions with zero_loss.
//
// A connection that keeps memory for long while others wait is closed with ReasonMemory, unless the proxy itself is still handling its
// request.
type memoryBudget struct {
	limit         func() int64
	streamedBytes func() int64 // returns the buffered bytes that are not in whole frames
	patience      time.Duration

	granted   atomic.Int64
	inSockets atomic.Int64 // the part of granted that now waits in sockets' queues
	waiting   atomic.Int32

	mu    sync.Mutex // guards queue and the granting of requests; no other lock is taken under it
	queue []*memoryRequest
}

const (
	floorBytes      = 16 << 10 // Each connection may buffer this many bytes, even if the memory limit is reached.
	largeFrameBytes = 64 << 10 // smaller frames are buffered without reserving memory
	memoryPatience  = 10 * time.Second
)

// memoryRequest is a queued request for n bytes of the proxy's memory budget, which a connection needs to buffer a large frame. When the
// request is granted, ready is called, on any goroutine.
type memoryRequest struct {
	n     int64
	ready func()
}

func newBudget(e *loopPool, limit func() int64) *memoryBudget {
	return &memoryBudget{limit: limit, patience: memoryPatience, streamedBytes: e.streamedBytes}
}

// freeForStreams returns how much memory is left for bytes that are relayed as they arrive. Those bytes may use half of
// limits.proxy_memory. The other half is for frames that are buffered whole.
func (b *memoryBudget) freeForStreams() int64 {
	limit := b.limit()
	granted := b.granted.Load()
	return min(limit/2, limit-granted) - max(0, b.streamedBytes()-b.inSockets.Load())
}

// highWater returns how many bytes may be buffered for one slow client or broker. The result is no larger than the argument.
func (b *memoryBudget) highWater(most int) int {
	return max(min(most, int(b.freeForStreams()/4)), min(most, floorBytes))
}

// readSize returns the most bytes that one read may take.
func (b *memoryBudget) readSize() int {
	if b.waiting.Load() > 0 || b.freeForStreams() < b.limit()/8 {
		return floorBytes
	}
	return eventloop.ReadBufferBytes
}

// fetchSize returns how many bytes to fetch from a broker, given the free memory. The result is no larger than the argument.
func (b *memoryBudget) fetchSize(most int32) int32 {
	free := (b.limit()/2 - b.granted.Load()) / 8
	return int32(min(int64(most), max(free, 4*largeFrameBytes)))
}

// acquire either grants n bytes and returns nil, or queues a request and returns it. If no memory is currently granted to anybody, n may
// even exceed the limit.
func (b *memoryBudget) acquire(n int64, ready func()) *memoryRequest {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting.Add(1) // must precede the read of granted; release uses the opposite order
	if len(b.queue) == 0 && b.fits(n) {
		b.granted.Add(n)
		b.waiting.Add(-1)
		return nil
	}
	c := &memoryRequest{n, ready}
	b.queue = append(b.queue, c)
	return c
}

func (b *memoryBudget) fits(n int64) bool {
	g := b.granted.Load()
	return g == 0 || g+n <= b.limit()/2
}

// force grants n bytes even if that exceeds the limit.
func (b *memoryBudget) force(n int64) { b.granted.Add(n) }

// release frees n bytes, and grants the queued requests that now fit, in order.
func (b *memoryBudget) release(n int64) {
	b.granted.Add(-n)
	if b.waiting.Load() == 0 {
		return
	}
	b.mu.Lock()
	var next []*memoryRequest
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

// cancel removes a request from the queue. It returns false if the request was already granted. The caller must then release the bytes.
func (b *memoryBudget) cancel(c *memoryRequest) bool {
	b.mu.Lock()
	i := slices.Index(b.queue, c)
	if i >= 0 {
		b.queue = slices.Delete(b.queue, i, i+1)
		b.waiting.Add(-1)
	}
	b.mu.Unlock()
	if i == 0 {
		b.release(0) // the next request in the queue may fit
	}
	return i >= 0
}

// first returns the request at the head of the queue, or nil.
func (b *memoryBudget) first() *memoryRequest {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.queue) == 0 {
		return nil
	}
	return b.queue[0]
}

// reservation is the memory that one connection has been granted or has requested from the proxy's budget, to buffer whole frames. A
// connection has one reservation for its requests, and one for its responses.
type reservation struct {
	room        int64
	inSockets   int64 // inSockets is how many of the reserved bytes hold data that is queued for sending on a socket.
	since       time.Time
	request     *memoryRequest // the queued request, or nil; room is requested for one frame at a time
	grantedSize int            // the size of a frame whose room is granted but whose buffering has not begun, or 0
}

// frameCost returns the memory that a frame can need, which is twice its size. The frame exists twice while its buffer grows, and while it
// is queued for a slow client or broker.
func frameCost(size int) int64 { return 2 * int64(size) }

// reserveFrame reserves memory for a frame, and reports whether the frame may be buffered now. If not, resume runs on the event loop once
// the memory is granted, and the next call returns true.
func (s *session) reserveFrame(h *reservation, size int, resume func()) bool {
	b := s.p.budget
	n := frameCost(size)
	switch {
	case size < largeFrameBytes:
		return true
	case h.request != nil:
		return false
	case h.grantedSize == size:
		h.grantedSize = 0
		return true
	case s.reqMemory.room+s.respMemory.room > 0, s.hasMemoryPriority():
		b.force(n)
		s.addRoom(h, n)
		return true
	}
	var c *memoryRequest
	c = b.acquire(n, func() {
		granted := s.l.Post(func() {
			if s.closed || h.request != c {
				return // endReservations has released the granted bytes
			}
			s.enter()
			defer s.leave()
			h.request = nil
			h.grantedSize = size
			s.addRoom(h, n)
			resume()
		})
		_ = granted // a loop that has ended closes all its sessions anyway
	})
	if c == nil {
		s.addRoom(h, n)
		return true
	}
	h.request = c
	s.l.AfterFunc(b.patience, func() { s.checkStarvation(h, c) })
	return false
}

func (s *session) addRoom(h *reservation, n int64) {
	h.room += n
	h.since = time.Now()
}

// checkStarvation runs repeatedly while the memory request c waits. If c is first in the queue, checkStarvation makes every loop close the
// sessions that have kept their memory for too long.
func (s *session) checkStarvation(h *reservation, c *memoryRequest) {
	if s.closed || h.request != c {
		return
	}
	b := s.p.budget
	if b.first() == c {
		for _, l := range s.p.pool.loops {
			l.Post(func() { s.p.closeMemoryHogs(l, c.n) })
		}
	}
	s.l.AfterFunc(b.patience/8, func() { s.checkStarvation(h, c) })
}

// closeMemoryHogs closes those connections of a loop that have kept their reserved memory for too long. Otherwise a few stalled clients
// could starve all others. It closes the oldest first, until need bytes are free.
func (p *Proxy) closeMemoryHogs(l *loop, need int64) {
	var old []*session
	for s := range l.sessions {
		holdsRoom := s.reqMemory.room+s.respMemory.room > 0
		// While the proxy itself handles a request or is about to (an exchange), the client is not to blame for the delay.
		inExchange := s.x != nil || s.waiting != nil
		if holdsRoom && !inExchange && time.Since(s.reservedSince()) >= p.budget.patience {
			old = append(old, s)
		}
	}
	slices.SortFunc(old, func(a, b *session) int { return a.reservedSince().Compare(b.reservedSince()) })
	for _, s := range old {
		if need <= 0 || p.budget.waiting.Load() == 0 {
			return
		}
		need -= s.reqMemory.room + s.respMemory.room
		s.close(ReasonMemory, errMemory)
	}
}

func (s *session) reservedSince() time.Time {
	if s.reqMemory.since.After(s.respMemory.since) {
		return s.reqMemory.since
	}
	return s.respMemory.since
}

// releaseUnusedRoom returns reserved memory to the budget once the buffered bytes have been sent. It runs after every event, and before the
// proxy handles a request itself. Otherwise a client that is never idle would keep all the memory that it ever had. Nothing is returned
// while the proxy is handling a request of this client.
func (s *session) releaseUnusedRoom() {
	room := s.reqMemory.room + s.respMemory.room
	if room == 0 || s.x != nil || s.waiting != nil {
		return
	}
	need := roomOf(s.req.size) + roomOf(s.resp.size) + roomOf(s.reqMemory.grantedSize) + roomOf(s.respMemory.grantedSize)
	rest := int64(s.client.Buffered() + s.held.bytes)
	if s.upstream != nil {
		rest += int64(s.upstream.Buffered())
	}
	if rest < largeFrameBytes {
		rest = 0
	}
	need = min(need, room)
	rest = min(rest, room-need)
	s.p.budget.inSockets.Add(rest - s.respMemory.inSockets)
	s.reqMemory.room = 0
	s.respMemory.room = need + rest
	s.respMemory.inSockets = rest
	if left := room - need - rest; left > 0 {
		s.p.budget.release(left)
	}
}

// roomOf returns how many bytes are reserved for a frame of size bytes.
func roomOf(size int) int64 {
	if size < largeFrameBytes {
		return 0
	}
	return frameCost(size)
}

// releaseRoom returns n reserved bytes to the budget early, while the proxy is still handling the request for which they were reserved.
func (s *session) releaseRoom(n int64) {
	n = min(n, s.respMemory.room-s.respMemory.inSockets)
	s.respMemory.room -= n
	s.p.budget.release(n)
}

// endReservations cancels the memory requests of a session that ends. The memory that the session already has is freed when the client's
// socket closes, because bytes may still be queued for that socket.
func (s *session) endReservations() {
	room := s.reqMemory.room + s.respMemory.room
	rest := s.respMemory.inSockets
	for _, h := range []*reservation{&s.reqMemory, &s.respMemory} {
		if h.request != nil && !s.p.budget.cancel(h.request) {
			room += h.request.n
		}
		*h = reservation{}
	}
	if room > 0 {
		s.client.OnClose(func() {
			s.p.budget.inSockets.Add(-rest)
			s.p.budget.release(room)
		})
	}
}
