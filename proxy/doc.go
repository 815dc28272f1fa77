// Package proxy serves Kafka clients. It listens like a cluster, passes requests
// through to the destination's brokers, and answers those about mirror topics from
// their virtual logs. docs/design.md follows a Fetch through it.
//
// # Requests about mirror topics
//
//   - handlers.go chooses a request's handler. Each handled_*.go has the handler
//     of an API, and each rewritten_*.go changes answers that otherwise pass.
//   - A Fetch begins in handled_fetch.go. fetch_plan.go decides what to ask the
//     broker, fetch_answer.go rewrites the answer, and fetchsession.go keeps the
//     client's session.
//   - view.go reads the ledger. physical.go, lookup.go, tail.go and native.go find
//     offsets in the broker's log; atlas.go and connstate.go remember them.
//   - moves.go and internal/moved help clients that come over from the source.
//   - writes.go tracks the clients' writes that a failback has to wait for.
//
// # Connections
//
// This half knows only frames and headers. It meets the handlers at the interfaces
// in exchange.go, which xchg.go implements.
//
//   - listener.go, arrive.go, proxyproto.go and sni.go accept clients.
//   - loops.go places them on the loops of internal/eventloop.
//   - session.go pairs a client with a broker connection. request.go, response.go
//     and sasl.go parse the two streams.
//   - topology.go, versions.go and dial.go know and reach the brokers.
//   - admission.go, budget.go, stall.go, age.go and drain.go enforce the limits and
//     end connections.
package proxy
