// Package virtual decides what each Kafka request becomes on a mirror topic. Clients
// see the virtual log, which has the source's offsets and epochs. The broker stores
// the physical log. The package has no sockets: it reaches the client and the broker
// through an Exchange. docs/internals/hazards.md explains ids such as H12 and M3.
//
// The file of an API begins with the API's key, as in package protocol. A Fetch
// starts in 01_fetch.go, 01_fetch_plan.go decides what to ask the broker, and
// 01_fetch_response.go rewrites the answer. The other files serve several APIs:
//
//   - handlers.go chooses a request's handler, and exchange.go says what it can do.
//   - view.go reads the ledger, and physical*.go read the broker's log.
//   - lookup.go, logend.go, native.go and records.go find offsets in that log.
//     index_cache.go remembers them for all connections, and connstate.go for one.
//     lookup_deadline.go limits how long one request searches.
//   - topics.go, configs.go, authorise.go and refusal_log.go refuse requests that would
//     harm a mirror.
//   - share.go keeps the sessions of share groups, and share_acquired.go their records' offsets.
//     zeroloss_share.go takes partitions out of them whose copy lags.
//   - clients_moved.go applies package moved to clients that come over from the source.
//   - detach.go and detach_same_offsets.go serve topics that leave Lockstep, with other offsets or the same.
//   - writes_inflight.go tracks the clients' writes that a failback has to wait for.
//   - offload.go and async_steps.go run long work without blocking the event loop.
package virtual
