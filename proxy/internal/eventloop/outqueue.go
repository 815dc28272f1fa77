package eventloop

// outQueue buffers a connection's outgoing bytes that the socket has not accepted yet. It stores them in fixed-size chunks from the event
// loop's free list.
type outQueue struct {
	chunks [][]byte
	head   int // number of bytes of chunks[0] that are already sent
	n      int // number of bytes that wait to be sent
}

// ChunkBytes is the size of the chunks in which output is buffered. Buffered output is counted in whole chunks, so a single waiting byte
// counts as ChunkBytes.
const ChunkBytes = 16 << 10

const (
	maxFreeChunks  = 256 // limit of each loop's free list: 4 MiB
	maxFlushChunks = 64
)

func (q *outQueue) push(l *Loop, b []byte) {
	q.n += len(b)
	for len(b) > 0 {
		last := len(q.chunks) - 1
		if last < 0 || len(q.chunks[last]) == cap(q.chunks[last]) {
			q.chunks = append(q.chunks, l.allocChunk())
			l.AddBuffered(ChunkBytes)
			last++
		}
		c := q.chunks[last]
		n := min(len(b), cap(c)-len(c))
		q.chunks[last] = append(c, b[:n]...)
		b = b[n:]
	}
}

// drop removes the first n bytes from the queue.
func (q *outQueue) drop(l *Loop, n int) {
	q.n -= n
	done := 0
	for n > 0 {
		c := q.chunks[done]
		left := len(c) - q.head
		if n < left {
			q.head += n
			break
		}
		n -= left
		q.head = 0
		l.freeChunk(c)
		l.AddBuffered(-ChunkBytes)
		done++
	}
	k := copy(q.chunks, q.chunks[done:])
	clear(q.chunks[k:])
	q.chunks = q.chunks[:k]
}

func (l *Loop) allocChunk() []byte {
	if n := len(l.freeList); n > 0 {
		c := l.freeList[n-1]
		l.freeList[n-1] = nil
		l.freeList = l.freeList[:n-1]
		return c
	}
	return make([]byte, 0, ChunkBytes)
}

func (l *Loop) freeChunk(c []byte) {
	if len(l.freeList) < maxFreeChunks {
		l.freeList = append(l.freeList, c[:0])
	}
}
