package eventloop

import "time"

// Conn is one side of a session, as the session core sees it. All methods and
// all callbacks run on one event loop.
type Conn interface {
	// Write sends b: what the socket takes at once goes out from b itself, the
	// rest is copied and sent later. b may be reused after the call. After an
	// error it does nothing.
	Write(b []byte)
	// Writev is write of several buffers; the slices in bufs are changed.
	Writev(bufs [][]byte)
	// Buffered is the number of bytes written and not yet taken by the socket.
	Buffered() int
	// Progress is the number of bytes that the socket has taken so far.
	Progress() int64
	// HungUp tells whether the peer has closed while nothing is read.
	HungUp() bool
	// SetReading starts or stops reading. Nothing is lost: bytes stay in the
	// socket. A callback that stops reading gets no more data.
	SetReading(on bool)
	// Finish ends the connection in order: what is buffered is sent, the writing
	// side is shut down, what still comes is discarded until the peer closes (a
	// close with unread bytes would be a reset, which may destroy what the peer
	// has not read yet), or until linger passed without progress. No callback
	// comes any more.
	Finish(linger time.Duration)
	// AtEnd calls f once when the connection is closed, after finish or abort; at
	// once if it is.
	AtEnd(f func())
	// Abort ends it now. No callback comes any more.
	Abort()
	Remote() string
}

// NetConn is a conn that isn't registered with a loop yet.
type NetConn interface {
	Conn
	// Attach registers it; loop only.
	Attach(l *Loop, h Handler, in, sent Counter) error
	// Discard closes a connection that was never attached.
	Discard()
}

// Handler gets a conn's events.
type Handler interface {
	// Room is how much may be read now; 0: nothing, reading has been stopped.
	Room(c Conn) int
	// OnData: b is the loop's read buffer, valid during the call.
	OnData(c Conn, b []byte)
	// OnDrained: something of what was buffered has gone out.
	OnDrained(c Conn)
	// OnEOF: the peer closed its writing side (io.EOF) or the connection broke;
	// no more data comes. What was buffered may still go out.
	OnEOF(c Conn, err error)
	// OnBroken: nothing can be sent any more; sent bytes may be lost. Data may
	// still come, then onEOF.
	OnBroken(c Conn, err error)
}

// Filler is a connHandler that may want bytes right where they belong.
type Filler interface {
	// Target is where the next bytes go; empty: they go through onData.
	Target(c Conn) []byte
	// Filled: the first n bytes of target are there.
	Filled(c Conn, n int)
}

// Counter is a metric of bytes.
type Counter interface{ Add(float64) }
