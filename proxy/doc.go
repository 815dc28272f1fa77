// Package proxy serves Kafka clients. It listens like a cluster, passes requests through to the destination's brokers, and answers
// those about mirror topics from their virtual logs. docs/design.md follows a Fetch through it.
//
// # Files
//
//   - listener.go, listener_accept.go, proxyproto.go and sni.go accept clients, and loops.go places them on event loops.
//     inprocess_listener.go serves Lockstep's own clients, which have no port.
//   - session.go pairs a client with a broker connection. request.go and response.go parse the two streams, and response_order.go
//     matches responses to requests.
//   - guard.go shows a request to package guard, and handler.go and exchange.go hand it to package virtual.
//   - cluster.go, topology.go, api_versions.go, brokerlistener.go and dial.go know and reach the brokers.
//   - connection_*.go, memory_budget.go, stale_requests.go and drain.go enforce the limits and end connections. close_retry.go makes
//     their clients try again.
//   - front*.go let a listener show either of two clusters.
//
// The other files begin with their subject: switch, members, producers, waves, zeroloss, logins or clients. The subject's folder in the
// repository's internal has the rest of its code, and a README that explains it.
//
// The packages below this one have one job each:
//
//   - virtual decides what each Kafka request becomes on a mirror topic.
//   - guard keeps clients from changing Lockstep's own topics, and what a wave has taken to the other cluster.
//   - switched has the rules for the requests of clients that a front moves.
//   - clients/sampler reads what a client relies on.
//   - eventloop has the loops, timers, sockets and TLS.
//   - proxytest simulates a destination for the tests.
//
// # The order in which a request meets the subjects
//
//  1. If the proxy verifies the client's login itself, only the login's messages are read until that has succeeded
//     (logins_swap_client.go).
//  2. The request waits while the front is shut (front_fence.go), and then while the proxy logs in at the broker (logins_swap_broker.go).
//  3. Its header decides whether it streams to the broker, or is buffered (request.go). A buffered one waits for memory
//     (memory_budget.go).
//  4. The front notes it for a switch (switch_written_topics.go), counts its client (clients_count.go), and may sample it
//     (clients_needs.go).
//  5. A request that streams goes to the broker now. The guard and zero loss follow a Produce while it passes (zeroloss_request.go).
//  6. A buffered request is shown to zero loss (zeroloss_request.go) and to the waves (waves_usage.go), and gets the id of its
//     member's seat (members.go).
//  7. If the guard, a handler or the journal needs it, it waits for the responses to all earlier requests. Then the guard sees it
//     (guard.go), and after that the handler (exchange.go). If zero loss protects the transaction that it belongs to, the journal
//     records its offsets or its outcome (zeroloss_txn.go).
//
// On the way back, a response may be rewritten (response.go), and then held until the other cluster has its records (zeroloss_hold.go).
//
// # Goroutines
//
// A session belongs to one event loop, which needs no lock for it and never blocks. Whatever may block runs on a goroutine that
// [Proxy.Run] waits for, and posts its result to the loop: a dial, a client's PROXY header and TLS handshake, a look at the brokers, a
// swapped login, and decompression.
package proxy
