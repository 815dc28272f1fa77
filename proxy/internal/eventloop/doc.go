// Package eventloop serves many sockets from a few goroutines. It moves bytes and
// knows nothing of Kafka. A connection belongs to one Loop, which runs all its
// callbacks, so they need no locks and must not block.
//
//   - engine.go starts and stops the loops, and timers.go has their timers.
//   - conn.go declares a connection and the handler of its events.
//   - socket*.go implement a connection, and tls.go puts TLS on top of it.
//   - outqueue.go buffers the bytes that a socket has not taken yet.
//   - poller_*.go wait for events, with epoll or kqueue.
//   - simulated.go serves the sockets of a simulated network instead.
package eventloop
