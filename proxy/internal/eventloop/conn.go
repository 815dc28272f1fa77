package eventloop

import "time"

// Conn is a network connection whose methods never block. An event loop serves the connection, and all its methods and callbacks run on
// that loop.
type Conn interface {
	// Write sends b. Bytes that the socket doesn't accept at once are copied into a buffer, so the caller may reuse b. After an error,
	// Write does nothing.
	Write(b []byte)
	// Writev writes several buffers. It may change the slices in bufs.
	Writev(bufs [][]byte)
	// Buffered returns the number of written bytes that the socket has not accepted yet.
	Buffered() int
	// BytesSent returns the total number of bytes that the socket has accepted.
	BytesSent() int64
	// HungUp reports whether the peer has closed the connection. It works even while reading is paused.
	HungUp() bool
	// SetReading resumes or pauses reading. During a pause, incoming bytes stay in the socket, so nothing is lost. If a callback pauses
	// reading, the handler gets no more data until reading resumes.
	SetReading(on bool)
	// Finish closes the connection gracefully, without further callbacks. It sends the buffered bytes, shuts down the writing side, and
	// then discards input until the peer closes. Closing a socket with unread input would reset the connection, and could destroy data that
	// the peer has not read. Finish aborts the connection if there is no progress for the duration linger.
	Finish(linger time.Duration)
	// OnClose calls f once, when the connection closes. If the connection is already closed, f is called immediately.
	OnClose(f func())
	// Abort closes the connection now, without further callbacks.
	Abort()
	Remote() string
}

// NetConn is a non-blocking connection that is not registered with an event loop yet. The caller must either attach it to a loop or discard
// it.
type NetConn interface {
	Conn
	// Attach registers the connection with the loop l. It must be called on l's goroutine.
	Attach(l *Loop, h Handler, in, sent Counter) error
	// Discard closes a connection that was never attached.
	Discard()
}

// Handler receives the events of a non-blocking connection from the event loop: incoming data, progress in sending, and the end of the
// connection.
type Handler interface {
	// Room returns how many bytes may be read now. A handler that returns 0 must have paused reading.
	Room(c Conn) int
	// OnData delivers received bytes. b is the loop's buffer, and is valid only during the call.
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

// Filler is an optional interface of a connection's [Handler]. It lets the event loop read incoming bytes directly into the handler's own
// buffer, which saves a copy.
type Filler interface {
	// Target returns the buffer for the next read. If the buffer is empty, the bytes are delivered through OnData instead.
	Target(c Conn) []byte
	// Filled is called when n bytes have been read into the buffer that Target has returned.
	Filled(c Conn, n int)
}

// Counter is a metric to which a connection adds the number of bytes that it receives or sends.
type Counter interface{ Add(float64) }
