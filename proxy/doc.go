// Package proxy serves Kafka clients. It listens like a cluster, passes requests
// through to the destination's brokers, and answers those about mirror topics from
// their virtual logs. docs/design.md follows a Fetch through it.
//
// This package has the listeners, the sessions and the brokers behind them:
//
//   - listener.go, arrive.go, proxyproto.go and sni.go accept clients, and loops.go
//     places them on event loops.
//   - session.go pairs a client with a broker connection. request.go, response.go
//     and sasl.go parse the two streams, and fifo.go matches answers to requests.
//   - swap_client.go verifies a client's login, with internal/saslserver, and swap_broker.go logs in for it.
//   - handler.go and exchange.go hand a request to internal/virtual.
//   - guard.go shows it to internal/guard first.
//   - front.go and the front_*.go files switch a listener between two clusters. front_rules.go closes what has moved with
//     other mirrors of its source, and front_watch.go notes what its clients write and read. front_waves.go gives each wave
//     a front behind the same listeners, and front_refused.go keeps who was on the wrong cluster.
//     front_throttle.go keeps the requests of a client that is over its quota. touched.go tells a switch which topics were written.
//     front_needs.go notes what its clients rely on, and front_trials.go tries their logins at the other cluster.
//   - members.go translates the members of groups that have moved, and notes who is a member. members_failover.go
//     spares those that a failover has evicted.
//   - held.go keeps answers back until the other cluster has what they tell of. internal/held reads them, and
//     held_request.go has what that needs of their requests.
//   - wake.go closes an idle connection of a librdkafka producer that hangs.
//   - inner.go serves Lockstep's own clients, which have no port.
//   - cluster.go, topology.go, versions.go, brokerlistener.go and dial.go know and reach the brokers.
//   - certificates.go ends the sessions whose certificates are no longer trusted.
//   - admission.go, budget.go, stall.go, stale.go, age.go and drain.go enforce the limits and
//     end connections, and retry.go makes their clients try again.
//
// The packages below it have one job each:
//
//   - internal/virtual decides what each Kafka request becomes on a mirror topic.
//   - internal/guard keeps clients from changing Lockstep's own topics, group and transactional ids.
//   - internal/moved helps clients that come over from the source.
//   - internal/switched has the rules for clients that a front moves.
//   - internal/overhear reads what a client relies on, and internal/trylogin makes the trials of logins.
//   - internal/eventloop has the loops, timers, sockets and TLS.
//   - internal/proxytest simulates a destination for the tests.
//
// A session belongs to one event loop, which needs no lock for it and never blocks. Whatever may block runs on a
// goroutine that [Proxy.Run] waits for, and posts its result to the loop: a dial, a client's PROXY header and TLS
// handshake, a look at the brokers, a swapped login, and decompression.
package proxy
