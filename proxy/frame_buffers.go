package proxy

const (
	initialFrameCap = 32 << 10 // the largest initial size of a buffer, even if the frame's size field announces more
	maxKeptFrameCap = 1 << 20  // Free buffers above this size go to a sync.Pool, which the garbage collector empties.
	maxKeptFrames   = 16       // free buffers that each loop keeps
	frameGrowBy     = 2
)

// appendFrame appends b to a frame that will have size bytes. The buffer grows with the bytes that have arrived, not with the announced
// size. So ten thousand connections that each announce 100 MiB cost nothing.
func (l *loop) appendFrame(frame, b []byte, size int) []byte {
	l.countFrameBytes(len(b), size)
	if need := len(frame) + len(b); need > cap(frame) {
		bigger := l.getFrame(min(size, max(need, frameGrowBy*cap(frame), initialFrameCap)))
		bigger = append(bigger, frame...)
		l.putFrame(frame)
		frame = bigger
	}
	return append(frame, b...)
}

// countFrameBytes adds n bytes of a frame to the loop's count of buffered bytes. size is the size of the whole frame. Memory for a large
// frame is reserved in advance, so its bytes are added to grantedBytes too. The memory limit subtracts grantedBytes, to avoid counting
// those bytes twice.
func (l *loop) countFrameBytes(n, size int) {
	if size >= largeFrameBytes {
		l.grantedBytes.Add(int64(n))
	}
	l.AddBuffered(n)
}

func (l *loop) getFrame(n int) []byte {
	for i := len(l.frames) - 1; i >= 0; i-- {
		if b := l.frames[i]; cap(b) >= n {
			last := len(l.frames) - 1
			l.frames[i] = l.frames[last]
			l.frames[last] = nil
			l.frames = l.frames[:last]
			return b
		}
	}
	if n > maxKeptFrameCap {
		if b, ok := l.large.Get().(*[]byte); ok && cap(*b) >= n {
			return (*b)[:0]
		}
	}
	return make([]byte, 0, n)
}

func (l *loop) putFrame(b []byte) {
	switch {
	case cap(b) == 0:
	case cap(b) > maxKeptFrameCap:
		b = b[:0]
		l.large.Put(&b)
	case len(l.frames) < maxKeptFrames:
		l.frames = append(l.frames, b[:0])
	}
}
