// Package virtual decides how the proxy handles each Kafka request for a mirror topic. Clients see the virtual log, which has the source's
// offsets and leader epochs. The broker stores the physical log, which has its own offsets and epochs. The package has no sockets: it
// reaches the client and the broker through an Exchange. docs/internals/hazards.md explains ids such as H12 and M3.
//
// The name of an API's file begins with the API key, as in package protocol. A Fetch begins in 01_fetch.go, 01_fetch_plan.go decides what
// to request from the broker, and 01_fetch_response.go rewrites the response. The other files serve several APIs:
//   - handlers.go chooses a request's handler, and exchange.go defines what a handler can do.
//   - view.go reads the ledger, and physical*.go read the broker's log.
//   - lookup.go, logend.go, native.go and records.go find offsets in the broker's log. index_cache.go caches the offsets for all
//     connections, and connstate.go for one connection. lookup_deadline.go limits how long one request searches.
//   - topics.go, configs.go, authorise.go and refusal_log.go refuse requests that would harm a mirror.
//   - share.go keeps the sessions of share groups, and share_acquired.go the offsets of acquired records. zeroloss_share.go removes a
//     partition from these sessions while its copy lags.
//   - clients_moved.go applies package moved to clients that have moved from the source.
//   - detach.go serves detached topics whose offsets change, and detach_same_offsets.go serves detached topics that keep their offsets.
//   - writes_inflight.go tracks the clients' writes that a failback has to wait for.
//   - offload.go and async_steps.go run long work without blocking the event loop.
package virtual
