package kconn

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
)

// Buffer is pooled, reference-counted memory that holds one response. The last Release returns it to its pool. The
// holder of a reference may change its own part of the memory in place.
type Buffer struct {
	pool  *Pool
	class int
	mem   []byte
	body  []byte
	refs  atomic.Int32
	free  func()
	old   bool // old is true if the buffer was already idle at the last call of Pool.Age. Pool.mu guards it.
}

// Bytes returns the response without its header. The slice must not be used after the last Release.
func (b *Buffer) Bytes() []byte { return b.body }

// Empty returns the buffer's memory as an empty slice. A caller that got the buffer from Pool.Get appends to it.
func (b *Buffer) Empty() []byte { return b.mem[:0] }

// Holds reports whether p begins at the start of the buffer's memory.
func (b *Buffer) Holds(p []byte) bool { return len(p) > 0 && &p[0] == &b.mem[0] }

// Cap is the memory the buffer pins, in bytes.
func (b *Buffer) Cap() int { return cap(b.mem) }

// Retain adds a reference.
func (b *Buffer) Retain() { b.refs.Add(1) }

// OnFree sets a function that runs after the last Release, when the memory can be reused. The caller must hold the only
// reference.
func (b *Buffer) OnFree(f func()) { b.free = f }

// Release drops a reference; the last one returns the memory to its pool.
func (b *Buffer) Release() {
	switch n := b.refs.Add(-1); {
	case n > 0:
		return
	case n < 0:
		panic("kconn: Buffer released more often than retained")
	}
	f := b.free
	b.body = nil
	b.free = nil
	b.pool.put(b)
	if f != nil { // f runs after put, so that a goroutine woken by f can reuse this buffer
		f()
	}
}

// Buffers are pooled by size class. The classes range from 4 KiB to 128 MiB, with four classes for each doubling of the size, so at most a
// quarter of a buffer is wasted. Larger buffers have no class.
const (
	minShift   = 12
	maxShift   = 27
	classCount = (maxShift-minShift)*4 + 1
)

// A buffer of at least largeBuffer bytes is large. A Pool keeps its idle large buffers in one list, for all size classes. It frees idle
// ones when its large buffers, idle and in use, total more than largeKeep bytes.
//
// A sync.Pool for each size class would waste memory. Every class would keep idle large buffers, and the garbage collector lets the heap
// grow to twice the memory that is kept.
const (
	largeBuffer = 64 << 10
	largeKeep   = 32 << 20
)

// Pool is a memory pool that reuses response Buffers by size, to save allocations. The zero value is ready for use. The garbage collector
// frees small idle buffers.
type Pool struct {
	// Keep is how many bytes of large buffers, idle and in use, the pool may have before it frees idle ones. The default is largeKeep. Set
	// Keep before the first use of the pool.
	Keep    int
	classes [classCount]sync.Pool

	mu    sync.Mutex
	large []*Buffer // idle large buffers, newest last
	idle  int       // total bytes of the idle large buffers
	used  int       // total bytes of the large buffers in use
}

// Room returns the capacity of a new Buffer for n bytes.
func Room(n int) int {
	_, size := classFor(n)
	return size
}

func classFor(n int) (class, size int) {
	if n <= 1<<minShift {
		return 0, 1 << minShift
	}
	top := bits.Len(uint(n-1)) - 1 // n lies in (1<<top, 1<<(top+1)]
	step := 1 << (top - 2)
	k := (n - 1<<top + step - 1) / step // 1..4
	c := (top-minShift)*4 + k
	if c >= classCount {
		return -1, n
	}
	return c, 1<<top + k*step
}

// Get returns a Buffer of at least n bytes with one reference.
func (p *Pool) Get(n int) *Buffer {
	class, size := classFor(n)
	b := p.takeIdle(class, size)
	if b == nil {
		b = &Buffer{pool: p, class: class, mem: make([]byte, size)}
	}
	b.refs.Store(1)
	return b
}

// takeIdle removes an idle buffer from the pool and returns it, or returns nil. For a small size, it picks a buffer of the same size class.
// For a large size, it picks the smallest buffer that fits and is at most twice as large.
func (p *Pool) takeIdle(class, size int) *Buffer {
	if size < largeBuffer {
		b, _ := p.classes[class].Get().(*Buffer)
		return b
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	best := -1
	for i, b := range p.large {
		c := len(b.mem)
		if c < size || c > 2*size {
			// The buffer is too small, or more than half of it would be wasted.
			continue
		}
		if best < 0 || c <= len(p.large[best].mem) {
			// Prefer the smallest buffer. Among buffers of equal size, prefer the newest.
			best = i
		}
	}
	if best < 0 {
		p.used += size
		p.trim()
		return nil
	}
	b := p.large[best]
	p.large = slices.Delete(p.large, best, best+1)
	p.idle -= len(b.mem)
	p.used += len(b.mem)
	return b
}

func (p *Pool) put(b *Buffer) {
	size := len(b.mem)
	if size < largeBuffer {
		p.classes[b.class].Put(b)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	b.old = false
	p.large = append(p.large, b)
	p.idle += size
	p.used -= size
	p.trim()
}

// Age frees the large buffers that have been idle since the previous call. Call it every few seconds, so that an unused
// pool holds no memory.
func (p *Pool) Age() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.large = slices.DeleteFunc(p.large, func(b *Buffer) bool {
		if b.old {
			p.idle -= len(b.mem)
		}
		return b.old
	})
	for _, b := range p.large {
		b.old = true
	}
}

// trim frees the oldest idle buffers until the pool is within its limit. mu is held.
func (p *Pool) trim() {
	keep := p.Keep
	if keep <= 0 {
		keep = largeKeep
	}
	drop := 0
	for ; drop < len(p.large) && p.used+p.idle > keep; drop++ {
		p.idle -= len(p.large[drop].mem)
	}
	p.large = slices.Delete(p.large, 0, drop)
}
