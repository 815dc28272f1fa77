// Package eventloop serves many sockets from a few goroutines. It only moves bytes, and contains nothing specific to Kafka. Each connection
// belongs to one Loop, which runs all the connection's callbacks. So the callbacks need no locks, and must not block.
//
//   - engine.go starts and stops the loops, and timers.go has their timers.
//   - conn.go declares a connection and the handler of its events.
//   - socket*.go implement a connection, and tls.go puts TLS on top of it.
//   - outqueue.go buffers the bytes that a socket has not accepted yet.
//   - poller_*.go wait for events, with epoll or kqueue.
//   - simulated.go replaces the poller on a simulated network.
package eventloop
