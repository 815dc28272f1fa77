// Package proxy serves Kafka clients. It listens like a cluster, and passes requests through to the destination's brokers. For mirrored
// topics, it translates requests and responses so that clients see the source's offsets. docs/design.md follows a Fetch through the
// package.
//
// # Files
//
//   - listener.go, listener_accept.go, proxyproto.go and sni.go accept clients, and loops.go places them on event loops.
//     inprocess_listener.go serves Lockstep's own clients, which need no port.
//   - session.go joins a client's connection to a broker connection. request.go and response.go parse the two streams, and
//     response_order.go matches responses to requests.
//   - guard.go hands a request to package guard, and handler.go and exchange.go hand a request to package virtual.
//   - cluster.go, topology.go, api_versions.go, brokerlistener.go and dial.go list the brokers and connect to them.
//   - connection_*.go, memory_budget.go, stale_requests.go and drain.go enforce the limits and end connections. close_retry.go makes the
//     clients of closed connections try again.
//   - front*.go let a listener pass its clients on to either of two clusters.
//
// The names of the other files begin with the feature that they belong to: switch, members, producers, waves, zeroloss, logins or clients.
// Each feature also has a folder under the repository's top-level directory internal/, with the rest of its code and a README.
//
// The packages below this one have one job each:
//
//   - virtual decides what each Kafka request becomes on a mirrored topic.
//   - guard keeps clients from changing Lockstep's own topics, and the topics and groups that a wave has moved to the other cluster.
//   - switched has the rules for the requests of clients that a front moves.
//   - clients/sampler finds out which APIs, rights and logins a client relies on.
//   - eventloop has the loops, timers, sockets and TLS.
//   - proxytest simulates a destination for the tests.
//
// # The steps that a request goes through
//
//  1. If the proxy verifies the client's login itself, it reads only the login's messages until the login has succeeded
//     (logins_swap_client.go).
//  2. The request waits while a switch has shut the front (front_fence.go) or the instance may have been forgotten
//     (front_promise.go), and then while the proxy logs in at the broker (logins_swap_broker.go).
//  3. The request's header decides whether the request streams to the broker, or is buffered (request.go). A buffered request waits for
//     memory (memory_budget.go).
//  4. The front remembers the written topics for a switch (switch_written_topics.go), counts the client (clients_count.go), and may sample
//     the request (clients_needs.go).
//  5. A request that streams goes to the broker now. The guard and zero loss read a Produce while it passes (zeroloss_request.go).
//  6. A buffered request is inspected for zero loss (zeroloss_request.go) and for the waves (waves_usage.go). Its member id is replaced
//     with the id of the member's seat (members.go).
//  7. If the guard or a handler needs the request, or the request must be stored on the other cluster, the request waits for the responses
//     to all earlier requests. Then the guard checks it (guard.go), and after that the handler serves it (exchange.go). If zero loss
//     protects the request's transaction, the transaction's offsets or outcome are written to the zero-loss journal, a topic on the other
//     cluster (zeroloss_txn.go).
//
// On the way back, a response may be rewritten (response.go), and then held until the other cluster has its records (zeroloss_hold.go).
//
// # Goroutines
//
// A session belongs to one event loop, which needs no lock for the session and never blocks. Work that may block runs on a goroutine that
// [Proxy.Run] waits for, and posts its result to the loop. Such work is a dial, a client's PROXY header and TLS handshake, listing the
// brokers, a swapped login, and decompression.
package proxy
