package eventloop

import "time"

// Conn is a connection that never blocks. All its methods and callbacks run on one loop.
type Conn interface {
	// Write sends b, and copies the part that the socket does not take at once. The caller may reuse b. After an error,
	// Write does nothing.
	Write(b []byte)
	// Writev writes several buffers. It may change the slices in bufs.
	Writev(bufs [][]byte)
	// Buffered is the number of bytes written and not yet taken by the socket.
	Buffered() int
	// Progress is the number of bytes that the socket has taken so far.
	Progress() int64
	// HungUp reports whether the peer has closed, even while reading is paused.
	HungUp() bool
	// SetReading starts or stops reading. Nothing is lost: bytes stay in the
	// socket. A callback that stops reading gets no more data.
	SetReading(on bool)
	// Finish closes the connection gracefully, without further callbacks. It sends the buffered bytes and shuts down
	// the writing side. Then it discards input until the peer closes, because a close with unread bytes resets the
	// connection and may destroy data that the peer has not read. It gives up after linger without progress.
	Finish(linger time.Duration)
	// AtEnd calls f once when the connection has closed, or now if it already has.
	AtEnd(f func())
	// Abort closes the connection now, without further callbacks.
	Abort()
	Remote() string
}

// NetConn is a Conn that is not registered with a loop yet.
type NetConn interface {
	Conn
	// Attach registers the connection with l. It must run on l.
	Attach(l *Loop, h Handler, in, sent Counter) error
	// Discard closes a connection that was never attached.
	Discard()
}

// Handler receives the events of a Conn.
type Handler interface {
	// Room returns how many bytes may be read now. A handler that returns 0 must have stopped reading.
	Room(c Conn) int
	// OnData delivers bytes. b is the loop's buffer and is valid only during the call.
	OnData(c Conn, b []byte)
	// OnDrained is called when some buffered bytes have been sent.
	OnDrained(c Conn)
	// OnEOF is called when no more data will come, because the peer closed its writing side (io.EOF) or the connection
	// broke. Buffered bytes may still be sent.
	OnEOF(c Conn, err error)
	// OnBroken is called when nothing can be sent any more. Written bytes may be lost. Data may still arrive, followed
	// by OnEOF.
	OnBroken(c Conn, err error)
}

// Filler is a Handler that can have bytes read directly into its own buffer.
type Filler interface {
	// Target returns the buffer for the next read. If it is empty, the bytes go to OnData.
	Target(c Conn) []byte
	// Filled is called when n bytes have been read into the target.
	Filled(c Conn, n int)
}

// Counter is a metric of bytes.
type Counter interface{ Add(float64) }
